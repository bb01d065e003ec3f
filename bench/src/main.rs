//! Command line of the benchmarks. `cargo xtask bench` installs the programs that they need and runs this binary.

use clap::Parser;
use hanse_bench::measure::Targets;
use hanse_bench::{api, fleet, gateway, nodes, noisy_neighbour, noisy_user, snapshot, soak, store, tunnel, wan};
use hanse_chaos_tests::summary::Summary;

/// Benchmarks of Hanse. HANSE_BIN names the binary to measure
#[derive(Parser)]
enum Benchmark {
    /// `hanse store` against etcd
    Store(store::Options),
    /// The management API against kube-apiserver on etcd
    Api(api::command::Options),
    /// Cost of a large fleet in distant regions, and its failover
    Fleet(fleet::Options),
    /// Latency that the gateway and the tunnel add to a tenant request, against nginx
    Gateway(gateway::Options),
    /// Speed and cost of the autoscaler's plans, and the time from a pending pod to its provider
    Nodes(nodes::Options),
    /// Write latency of a quiet tenant while other tenants flood the store
    NoisyNeighbour(noisy_neighbour::Options),
    /// Latency of a quiet user while another user floods the gateway
    NoisyUser(noisy_user::Options),
    /// Snapshot and restore of a tenant cluster, against etcdctl and etcdutl
    Snapshot(snapshot::Options),
    /// kube-apiserver on `hanse store` under sustained load, while members are killed
    Soak(soak::Options),
    /// Cost of many idle agents and their return after a restart, or the latency of the tunnel
    Tunnel(tunnel::Options),
    /// Latency of tenant clusters by distance, against kube-apiserver on etcd
    Wan(wan::Options),
}

fn main() -> anyhow::Result<()> {
    match run(Benchmark::parse()) {
        // A missed target is a result and not an error, because speed depends on the machine.
        Ok(targets) => {
            print!("\n{targets}");
            targets.summary().submit()
        }
        Err(error) => {
            Summary::of_error(&error).submit()?;
            Err(error)
        }
    }
}

fn run(benchmark: Benchmark) -> anyhow::Result<Targets> {
    // Each benchmark builds its own async runtime, because the threading affects what it measures.
    match benchmark {
        Benchmark::Store(options) => store::run(options),
        Benchmark::Api(options) => api::command::run(options),
        Benchmark::Fleet(options) => fleet::run(&options),
        Benchmark::Gateway(options) => gateway::run(options).map(|()| Targets::default()),
        Benchmark::Nodes(options) => nodes::run(&options),
        Benchmark::NoisyNeighbour(options) => noisy_neighbour::run(&options),
        Benchmark::NoisyUser(options) => noisy_user::run(options),
        Benchmark::Snapshot(options) => snapshot::run(&options),
        Benchmark::Soak(options) => soak::run(options).map(|()| Targets::default()),
        Benchmark::Tunnel(options) => tunnel::run(options),
        Benchmark::Wan(options) => wan::run(&options),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_of_the_pgo_workloads_are_accepted() {
        for line in [
            "store --runs=1 --seconds=1 --kills=0 --keys=0 --out=results",
            "api --runs=1 --seconds=1 --out=results",
            "gateway --requests=300",
            "noisy-neighbour --in-process --rtt-ms=50",
        ] {
            let parsed = Benchmark::try_parse_from(["hanse-bench"].into_iter().chain(line.split(' ')));
            assert!(parsed.is_ok(), "{line}: {:?}", parsed.err());
        }
    }
}
