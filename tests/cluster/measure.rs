//! Benchmarks the commit rate and latency of three members against etcd on the same disk.
//!
//! Each writer sends to the leader and waits for the response before it sends again.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use aegis_updates_cluster::state_machine::commands::{Command, InvalidateCache};
use aegis_updates_cluster::state_machine::state::Reply;
use aegis_updates_server::testing::StateService as _;
use aegis_updates_testbed::etcd::UnmanagedEtcd;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::body::Bytes;
use hyper::client::conn::http2::{self, SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::support::{TestCluster, admin_call};

/// The numbers of concurrent writers to measure.
const WRITERS: [usize; 3] = [1, 64, 256];
/// The two systems are measured in alternating intervals, because a machine's speed varies over
/// time.
const INTERVALS: u32 = 10;
const INTERVAL: Duration = Duration::from_secs(1);
/// The unmeasured start of each interval. It absorbs the other system's pending disk writes.
const WARM_UP: Duration = Duration::from_millis(300);
/// The payload size, which is about that of a host's report for one step.
const PAYLOAD_BYTES: usize = 300;

/// Each write is a cache invalidation, which needs a new cache epoch.
static NEXT_EPOCH: AtomicU64 = AtomicU64::new(1);

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement: `cargo xtask bench`"]
async fn commits() {
    let cluster = TestCluster::new_in(3, std::env::temp_dir()).await;
    cluster.wait_for_voters(3).await;
    let leader = cluster.leader();
    let baseline = UnmanagedEtcd::start();
    let etcd_leader = baseline.leader().await;
    for writers in WRITERS {
        // A writer is a closure that performs one write. Padding its key gives the payload size.
        let our_writers = (0..writers).map(|writer| {
            let service = cluster.members[leader].member_service.clone();
            let key = format!("{writer:0>PAYLOAD_BYTES$}");
            move || {
                let (service, keys) = (service.clone(), vec![key.clone()]);
                async move {
                    let epoch = NEXT_EPOCH.fetch_add(1, Ordering::Relaxed);
                    let write = Command::InvalidateCache(InvalidateCache { keys, epoch });
                    let written = service.submit(admin_call(write)).await;
                    assert_eq!(written.unwrap(), Reply::Done);
                }
            }
        });
        let mut etcd_writers = Vec::new();
        for writer in 0..writers {
            let etcd = baseline.addresses[etcd_leader].clone();
            let connection = connect(&etcd).await;
            etcd_writers.push(move || put(connection.clone(), etcd.clone(), writer));
        }
        let (mut our_latencies, mut etcd_latencies) = (Vec::new(), Vec::new());
        for _ in 0..INTERVALS {
            our_latencies.extend(measure_interval(our_writers.clone()).await);
            etcd_latencies.extend(measure_interval(etcd_writers.iter().cloned()).await);
        }
        print_result("ours", writers, our_latencies);
        print_result("etcd", writers, etcd_latencies);
    }
    cluster.shutdown().await;
}

/// Runs the writers for one interval and returns the latency of each write.
async fn measure_interval<W: Future<Output = ()> + Send + 'static>(
    writers: impl Iterator<Item = impl Fn() -> W + Send + 'static>,
) -> Vec<Duration> {
    let measure_from = Instant::now() + WARM_UP;
    let end = measure_from + INTERVAL;
    let mut tasks = JoinSet::new();
    for write in writers {
        tasks.spawn(async move {
            let mut latencies = Vec::new();
            while Instant::now() < end {
                let sent_at = Instant::now();
                write().await;
                if sent_at >= measure_from {
                    latencies.push(sent_at.elapsed());
                }
            }
            latencies
        });
    }
    tasks.join_all().await.concat()
}

fn print_result(system: &str, writers: usize, mut latencies: Vec<Duration>) {
    latencies.sort_unstable();
    let rate = latencies.len() as f64 / (INTERVAL * INTERVALS).as_secs_f64();
    let percentile_ms = |quantile: f64| {
        latencies[((latencies.len() - 1) as f64 * quantile) as usize].as_secs_f64() * 1_000.0
    };
    println!(
        "measure commits: who={system} writers={writers} rate={rate:.0} p50_ms={:.2} p99_ms={:.2}",
        percentile_ms(0.5),
        percentile_ms(0.99)
    );
}

async fn connect(etcd: &str) -> SendRequest<Full<Bytes>> {
    let stream = TcpStream::connect(etcd).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
    let (sender, connection) = handshake.unwrap();
    tokio::spawn(connection);
    sender
}

/// Sends `etcdserverpb.KV/Put` as a gRPC frame: an uncompressed flag, the length, and a message
/// with the key in field 1 and the value in field 2.
async fn put(mut connection: SendRequest<Full<Bytes>>, etcd: String, writer: usize) {
    let key = format!("{writer:0>16}");
    // The tag of field 1, then the key's length.
    let mut message = vec![0x0a, 16];
    message.extend_from_slice(key.as_bytes());
    // The tag of field 2, then the length 300 as a varint.
    message.extend_from_slice(&[0x12, 0xac, 0x02]);
    message.extend_from_slice(&[b'x'; PAYLOAD_BYTES]);
    let length = u32::try_from(message.len()).unwrap();
    let frame = [&[0][..], &length.to_be_bytes(), &message].concat();
    let request = Request::post(format!("http://{etcd}/etcdserverpb.KV/Put"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(Full::new(Bytes::from(frame)))
        .unwrap();
    let response = connection.send_request(request).await.unwrap();
    let body = response.into_body().collect().await.unwrap();
    let status = body
        .trailers()
        .and_then(|trailers| trailers.get("grpc-status"));
    assert_eq!(status.unwrap(), "0");
}
