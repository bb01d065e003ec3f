//! Benchmarks the counting of a request for `hanse top`.

use criterion::{Criterion, criterion_group};
use hanse_base::clock::SystemClock;
use std::sync::Arc;

fn count(criterion: &mut Criterion) {
    let count_request = hanse_gateway::request_counter(Arc::new(SystemClock::new())).unwrap();
    criterion.bench_function("accounting/one request", |bencher| bencher.iter(&count_request));
}

criterion_group!(benches, count);
