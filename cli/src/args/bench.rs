//! Arguments of `bench`.

use clap::{Args as ClapArgs, ValueEnum};

use super::values::parse_size;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[value(rename_all = "UPPER")]
pub(crate) enum Load {
    /// Writes.
    W,
    /// Writes the keys, then reads them.
    R,
    /// Durable writes: as W, with a warning if the node's sync policy lets a power failure lose acknowledged
    /// writes.
    Sw,
    /// Writes the keys, then reads and writes them, half and half.
    Rw,
}

#[derive(Debug, ClapArgs)]
pub(crate) struct BenchArgs {
    /// Kind of load.
    #[arg(short = 't', long = "type", value_enum, ignore_case = true, default_value = "W")]
    pub(crate) load: Load,
    /// Size of a value in bytes: 64, 1K, 4M.
    #[arg(short, long, default_value = "1K", value_parser = parse_size, value_name = "SIZE")]
    pub(crate) size: u64,
    /// Number of requests.
    #[arg(
        short = 'n', long, default_value_t = 1000,
        value_parser = clap::value_parser!(u64).range(1..=10_000_000_000)
    )]
    pub(crate) requests: u64,
    /// Number of connections.
    #[arg(short, long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) connections: u32,
    /// Requests in flight at one time per connection.
    #[arg(short = 'P', long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) pipeline: u32,
    /// Number of different keys [default: the number of requests].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=10_000_000_000))]
    pub(crate) keyspace: Option<u64>,
    /// Seed of the keys, the values and their order; the same seed repeats them.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Distribution of the keys that loads R and RW choose.
    #[arg(long, value_enum, default_value = "uniform", value_name = "DISTRIBUTION")]
    pub(crate) keys: Distribution,
    /// Distribution of the sizes of values, from 1 byte to --size [default: all have --size].
    #[arg(long, value_enum, value_name = "DISTRIBUTION")]
    pub(crate) sizes: Option<Distribution>,
    /// Send each request to the primary of its key, as a client for Redis Cluster does.
    #[arg(long)]
    pub(crate) cluster: bool,
    /// Requests a second of the last phase. Each latency then counts from the time at which its request was
    /// due, so that a stall shows in all requests that it delays [default: as many as possible].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) rate: Option<u64>,
    /// Run each phase on this server, too, and print the ratios and the durability of both:
    /// redis://HOST:PORT. Writes keys there.
    #[arg(long, value_name = "URL")]
    pub(crate) vs: Option<String>,
    /// Measure nothing, and delete the keys that a benchmark with these flags has left. A key with another
    /// value stays.
    #[arg(long)]
    pub(crate) clean: bool,
}

/// Distribution of random numbers from 1 to a bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Distribution {
    /// All are equally frequent.
    #[default]
    Uniform,
    /// The n-th is about 1/n as frequent as the first.
    Zipf,
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::{Args, AskingCommand, Command};

    #[test]
    fn loads_are_written_in_either_case() {
        for text in ["SW", "sw"] {
            let args =
                Args::try_parse_from(["caskctl", "bench", "-t", text, "-s", "64", "-P", "16"]).unwrap();
            let Command::Asking(AskingCommand::Bench(bench)) = args.command else { panic!("not a bench") };
            assert_eq!((bench.load, bench.size, bench.pipeline, bench.requests), (Load::Sw, 64, 16, 1000));
        }
    }
}
