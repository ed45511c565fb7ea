//! TLS connections and HTTP bodies for the baseline transports.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use rpc::{CertificateAuthority, Credentials, Socket, buffered_socket, enlarge_write_buffer};
use rustls_pki_types::ServerName;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::client::TlsStream as ClientStream;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use types::NodeId;

pub(crate) fn credentials(node: u64) -> Credentials {
    let authority = CertificateAuthority::new(&[7; 32]).expect("failed to derive the CA");
    let credentials = authority.credentials(NodeId::new(node));
    credentials.expect("failed to issue a certificate")
}

/// Returns both ends of a TLS connection from node 1 to node 2, with production buffer sizes.
pub(crate) async fn connection() -> (ClientStream<Socket>, TlsStream<Socket>) {
    let listener = TcpListener::bind("127.0.0.1:0")
        .await
        .expect("failed to bind");
    let address = listener.local_addr().expect("no local address");
    let client = async {
        let stream = TcpStream::connect(address)
            .await
            .expect("failed to connect");
        stream.set_nodelay(true).expect("failed to set TCP_NODELAY");
        let name = ServerName::try_from("node-2").expect("invalid server name");
        let connector = TlsConnector::from(credentials(1).client());
        connector
            .connect(name, buffered_socket(stream))
            .await
            .expect("handshake failed")
    };
    let server = async {
        let (stream, _) = listener.accept().await.expect("failed to accept");
        stream.set_nodelay(true).expect("failed to set TCP_NODELAY");
        let acceptor = TlsAcceptor::from(credentials(2).server());
        acceptor
            .accept(buffered_socket(stream))
            .await
            .expect("handshake failed")
    };
    let (mut client, mut server) = tokio::join!(client, server);
    enlarge_write_buffer(client.get_mut().1);
    enlarge_write_buffer(server.get_mut().1);
    (client, server)
}

/// A body that repeats one frame.
pub(crate) struct Frames(VecDeque<Bytes>);

impl Frames {
    pub(crate) fn new(frame: &Bytes, count: usize) -> Self {
        Self(std::iter::repeat_n(frame.clone(), count).collect())
    }
}

impl Body for Frames {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.pop_front().map(|frame| Ok(Frame::data(frame))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.iter().map(|frame| frame.len() as u64).sum())
    }
}
