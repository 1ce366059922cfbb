//! Proxies between etcd members, which can cut off or delay one member's peer traffic. Clients and
//! daemons are not affected.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use aegis_updates_testbed::etcd::member_arguments;
use aegis_updates_testbed::ports::Port;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// Makes a member lag. It is shorter than etcd's timeout for peer connections.
const DELAY: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, PartialEq)]
pub enum Fault {
    None,
    Partitioned(usize),
    Lagging(usize),
    /// Cuts off each member while it runs this version.
    RejectsVersion(String),
}

struct Shared {
    fault: Fault,
    /// The version that each member last announced.
    versions: [String; 3],
}

pub struct Network {
    /// The port that each member advertises, where its proxy listens, and the one that it binds.
    ports: Vec<[Port; 2]>,
    shared: Arc<Mutex<Shared>>,
    _proxies: JoinSet<()>,
}

impl Network {
    pub async fn start() -> Self {
        let ports: Vec<_> = (0..3)
            .map(|_| [(); 2].map(|()| Port::lease().unwrap()))
            .collect();
        let advertised: Vec<String> = ports.iter().map(|[proxy, _]| proxy.address()).collect();
        let shared = Arc::new(Mutex::new(Shared {
            fault: Fault::None,
            versions: Default::default(),
        }));
        let mut proxies = JoinSet::new();
        for (to, [proxy, bound]) in ports.iter().enumerate() {
            let listener = TcpListener::bind(proxy.socket()).await.unwrap();
            let (target, advertised, shared) =
                (bound.address(), advertised.clone(), shared.clone());
            proxies.spawn(async move {
                while let Ok((client, _)) = listener.accept().await {
                    tokio::spawn(forward(
                        client,
                        (to, target.clone()),
                        advertised.clone(),
                        shared.clone(),
                    ));
                }
            });
        }
        Self {
            ports,
            shared,
            _proxies: proxies,
        }
    }

    pub fn set(&self, fault: Fault) {
        self.shared.lock().unwrap().fault = fault;
    }

    /// Returns the command line of a member. Pre-vote keeps a returning member from forcing an
    /// election.
    pub fn arguments(&self, member: usize, client_address: &str, data_dir: &Path) -> Vec<String> {
        let advertised: Vec<_> = self
            .ports
            .iter()
            .map(|[proxy, _]| proxy.address())
            .collect();
        let [_, bound] = self.ports[member].each_ref().map(Port::address);
        let mut arguments = member_arguments(member, client_address, data_dir, &bound, &advertised);
        arguments.push("--pre-vote".to_owned());
        arguments
    }
}

/// Forwards one connection. The headers of its first request identify the sender.
async fn forward(
    mut client: TcpStream,
    (to, target): (usize, String),
    advertised: Vec<String>,
    shared: Arc<Mutex<Shared>>,
) -> Option<()> {
    let mut head = vec![0; 4096];
    let length = client.read(&mut head).await.ok()?;
    let text = String::from_utf8_lossy(&head[..length]).to_lowercase();
    let header = |name| {
        text.lines()
            .find_map(|line| line.strip_prefix(name))
            .map(str::trim)
    };
    let sender =
        header("x-peerurls:").and_then(|url| advertised.iter().position(|it| url.ends_with(it)));
    if let Some((from, version)) = sender.zip(header("x-server-version:")) {
        version.clone_into(&mut shared.lock().unwrap().versions[from]);
    }
    let ends = [sender.unwrap_or(to), to];
    delay(ends, &shared)?;
    let mut server = TcpStream::connect(target).await.ok()?;
    client
        .set_nodelay(true)
        .and(server.set_nodelay(true))
        .ok()?;
    server.write_all(&head[..length]).await.ok()?;
    let ((client_in, client_out), (server_in, server_out)) =
        (client.into_split(), server.into_split());
    tokio::select! {
        _ = copy(client_in, server_out, ends, &shared) => None,
        _ = copy(server_in, client_out, ends, &shared) => None,
    }
}

async fn copy(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    ends: [usize; 2],
    shared: &Mutex<Shared>,
) -> Option<()> {
    let mut buffer = vec![0; 65_536];
    loop {
        let length = from
            .read(&mut buffer)
            .await
            .ok()
            .filter(|length| *length > 0)?;
        if delay(ends, shared)? {
            tokio::time::sleep(DELAY).await;
        }
        to.write_all(&buffer[..length]).await.ok()?;
    }
}

/// Returns whether traffic between these members is delayed, or `None` if it is cut off.
fn delay(ends: [usize; 2], shared: &Mutex<Shared>) -> Option<bool> {
    let shared = shared.lock().unwrap();
    match &shared.fault {
        Fault::Partitioned(member) if ends.contains(member) => None,
        Fault::RejectsVersion(version)
            if ends.iter().any(|end| shared.versions[*end] == *version) =>
        {
            None
        }
        Fault::Lagging(member) => Some(ends.contains(member)),
        _ => Some(false),
    }
}
