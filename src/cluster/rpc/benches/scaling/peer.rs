//! A peer with stub drives, behind connections of a limited rate.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use drive::{Drive, Identity, Status};
use rpc::{CertificateAuthority, Credentials, Peers, RemoteDrive, RpcServer};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_rustls::TlsAcceptor;
use types::{DeploymentId, DriveId, DriveNumber, NodeId};

use crate::memory::StubDrive;

/// Bytes per second in each direction of a connection.
pub(crate) const CONNECTION_RATE: f64 = 4e6;
/// How long a request blocks its thread.
pub(crate) const REQUEST_TIME: Duration = Duration::from_millis(4);
pub(crate) const FRAME_LEN: usize = 32 << 10;
const DRIVES: u16 = 16;
const PEER: NodeId = NodeId::new(1);

pub(crate) struct Peer {
    pub(crate) drives: Vec<Arc<RemoteDrive>>,
    _peers: Arc<Peers>,
}

fn credentials(node: NodeId) -> Credentials {
    let authority = CertificateAuthority::new(&[7; 32]).expect("failed to derive the CA");
    let credentials = authority.credentials(node);
    credentials.expect("failed to issue a certificate")
}

fn identity(number: u16) -> Identity {
    Identity {
        deployment: DeploymentId::from_bytes([1; 16]),
        drive: DriveId::from_bytes([2; 16]),
        number: DriveNumber::new(number),
    }
}

/// Spawns `serve` for each connection to a new port, and returns its address.
async fn listen<F>(serve: impl Fn(TcpStream) -> F + Send + 'static) -> String
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await;
    let listener = listener.expect("failed to bind");
    let address = listener.local_addr().expect("no local address");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).expect("failed to set TCP_NODELAY");
            tokio::spawn(serve(stream));
        }
    });
    address.to_string()
}

async fn forward_slowly(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) -> io::Result<()> {
    let mut buffer = vec![0; 64 << 10];
    let mut due = Instant::now();
    while let len @ 1.. = from.read(&mut buffer).await? {
        to.write_all(&buffer[..len]).await?;
        // The allowance makes up for the resolution of the timer.
        due = due.max(Instant::now() - Duration::from_millis(5));
        due += Duration::from_secs_f64(len as f64 / CONNECTION_RATE);
        sleep_until(due).await;
    }
    Ok(())
}

impl Peer {
    /// Starts one of `peer_count` peers, and waits for its drives. The others have no address.
    pub(crate) async fn start(peer_count: u64) -> Self {
        let server = RpcServer::new(PEER);
        for number in 0..DRIVES {
            let drive = StubDrive {
                identity: identity(number),
                frame: vec![7; FRAME_LEN].into(),
                request_time: REQUEST_TIME,
            };
            server.attach_drive(DriveNumber::new(number), Arc::new(drive));
        }
        let acceptor = TlsAcceptor::from(credentials(PEER).server());
        let address = listen(move |stream| {
            let handshake = acceptor.accept(rpc::buffered_socket(stream));
            let server = Arc::clone(&server);
            async move {
                server.serve(handshake.await?).await;
                Ok(())
            }
        })
        .await;
        let proxy = listen(move |near| {
            let far = TcpStream::connect(address.clone());
            async move {
                let far = far.await?;
                far.set_nodelay(true)?;
                let ((near_in, near_out), (far_in, far_out)) =
                    (near.into_split(), far.into_split());
                tokio::spawn(forward_slowly(near_in, far_out));
                forward_slowly(far_in, near_out).await
            }
        })
        .await;
        let others = (2..=peer_count).map(|node| (NodeId::new(node), String::new()));
        let local = NodeId::new(0);
        let addresses = others.chain([(PEER, proxy)]).collect();
        let peers = Peers::new(local, credentials(local), addresses);
        let drive = |number| peers.drive(PEER, identity(number));
        let drives: Vec<_> = (0..DRIVES).map(drive).collect();
        while drives.iter().any(|drive| drive.status() != Status::Online) {
            sleep(Duration::from_millis(5)).await;
        }
        Self {
            drives,
            _peers: peers,
        }
    }
}
