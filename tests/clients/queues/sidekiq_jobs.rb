# Sidekiq: a server runs every job, and a scheduled one.
#     sidekiq_jobs.rb JOBS HOST:PORT...
require 'sidekiq/cli'
require 'sidekiq/launcher'

count = ARGV[0].to_i
ENV['REDIS_URL'] = "redis://#{ARGV[1]}"
Sidekiq.logger.level = Logger::FATAL
SEEN = Thread::Queue.new

class Note
  include Sidekiq::Worker

  def perform(number)
    SEEN << number
  end
end

Sidekiq::Launcher.new(Sidekiq.options.merge(queues: %w[urgent default])).run
count.times { |number| Note.perform_async(number) }
Note.perform_in(0.05, count)
sleep 0.1
# The server's own poller begins only after ten seconds.
Sidekiq::Scheduled::Enq.new.enqueue_jobs
abort 'jobs are missing' unless Array.new(count + 1) { SEEN.pop }.sort == (0..count).to_a
puts 'ok'
$stdout.flush
exit!(0)
