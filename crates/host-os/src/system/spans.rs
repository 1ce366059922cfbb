//! Times the steps of a restart in the daemon's log.

use tokio::time::Instant;
use tracing::Instrument as _;

/// Runs `work` in a span, and logs its duration. The enclosing spans name the plan and the node.
pub fn step<F: Future>(step: &'static str, work: F) -> impl Future<Output = F::Output> {
    // Steps nest, and each level would otherwise double the size of a large future.
    let work = Box::pin(work);
    async move {
        let span = tracing::info_span!("step", step);
        let began = Instant::now();
        let output = work.instrument(span.clone()).await;
        let took_ms = began.elapsed().as_millis() as u64;
        span.in_scope(|| tracing::info!(took_ms, "step ended"));
        output
    }
}
