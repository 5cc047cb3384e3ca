# What a program does with Dalli, which uses the binary protocol before version 5. It writes through the first
# node and reads through the last.
#
#     with_dalli.rb HOST:PORT...

require 'dalli'

def expect(what, found, wanted)
  abort "#{what}: #{found.inspect}, not #{wanted.inspect}" unless found == wanted
end

Dalli.logger.level = Logger::ERROR
client, other = [ARGV.first, ARGV.last].map { |address| Dalli::Client.new(address, socket_timeout: 20) }
version = client.set('k', { a: 1 })
expect 'get_cas', other.get_cas('k'), [{ a: 1 }, version]
expect 'add', client.add('k', 'no'), false
expect 'set_cas', client.set_cas('k', 'v', version).positive?, true
expect 'set_cas again', client.set_cas('k', 'w', version), false
client.cas('k') { |value| "#{value}2" }
expect 'gat', other.gat('k', 100), 'v2'
expect 'touch', [client.touch('k', 100), client.touch('none', 100)], [true, nil]
client.replace('k', 'raw', 0, raw: true)
client.append('k', '+')
client.prepend('k', '-')
expect 'append and prepend', other.get('k', raw: true), '-raw+'
expect 'fetch', [client.fetch('made') { 1 }, other.fetch('made') { 2 }], [1, 1]
expect 'counters', [client.incr('n', 1, 100, 40), other.incr('n', 2), client.decr('n', 50)], [40, 42, 0]
expect 'incr of none', client.incr('none'), nil
many = (1..200).to_h { |number| ["key #{number}", number] }
client.multi { many.each { |key, value| client.set(key, value) } }
expect 'get_multi', other.get_multi(*many.keys, 'none'), many
expect 'delete', [client.delete('k'), client.delete('k')], [true, nil]
expect 'stats', client.stats.values.first['curr_items'], '202'
expect 'stats of slabs', client.stats(:slabs).values.first['active_slabs'], '1'
expect 'reset_stats', client.reset_stats, [true]
expect 'stats after the reset', client.stats.values.first['cmd_set'], '0'
expect 'version', client.version.values.first[0, 6], '1.6.18'
client.flush
expect 'flush', other.get('made'), nil
puts 'ok'
