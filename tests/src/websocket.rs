//! A WebSocket echo app and its client. Neither parses frames; they only exchange bytes.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::app::App;
use crate::raw::{read_request, send};
use crate::wait::TIMEOUT;

const UPGRADE_RESPONSE: &str =
    "HTTP/1.1 101 Switching Protocols\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";

/// Starts an app that echoes the bytes of its WebSockets and responds to other requests with 200.
pub async fn echo_app() -> App {
    App::scripted(|mut stream| async move {
        while let Ok(head) = read_request(&mut stream).await {
            let head = head.to_lowercase();
            if !head.contains("upgrade: websocket") {
                send(
                    &mut stream,
                    "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}",
                )
                .await;
                continue;
            }

            assert!(head.contains("sec-websocket-key: a"), "{head}");
            send(&mut stream, UPGRADE_RESPONSE).await;
            let (mut reader, mut writer) = stream.split();
            // Its client may close the connection at any time.
            let _ = tokio::io::copy(&mut reader, &mut writer).await;
            return;
        }
    })
    .await
}

/// Requests a WebSocket upgrade. Fails with the response status if it is refused.
pub async fn open(server: SocketAddr, path: &str) -> Result<TcpStream, u16> {
    let mut stream = TcpStream::connect(server).await.expect("connect");
    let request = format!(
        "GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: Upgrade\r\nupgrade: \
         websocket\r\nsec-websocket-key: a\r\n\r\n"
    );
    stream
        .write_all(request.as_bytes())
        .await
        .expect("the node reads");

    // `read_request` reads any HTTP head, so it also serves for this response.
    let read = tokio::time::timeout(TIMEOUT, read_request(&mut stream)).await;
    let head = read.expect("an answer in time").expect("a head");
    let status = head
        .split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok())
        .expect("a status");
    if status == 101 {
        Ok(stream)
    } else {
        Err(status)
    }
}

/// Sends more than the buffers hold in each direction, and expects it back. Then checks that a
/// close propagates in both directions.
pub async fn expect_echo(server: SocketAddr, path: &str) {
    let mut stream = open(server, path)
        .await
        .unwrap_or_else(|status| panic!("{path} answers {status}"));
    let exchange = async {
        for size in [4, 100_000] {
            let bytes: Vec<u8> = (0..size).map(|index| (index % 251) as u8).collect();
            let (mut reader, mut writer) = stream.split();
            let mut echoed = vec![0; size];
            let (sent, received) =
                tokio::join!(writer.write_all(&bytes), reader.read_exact(&mut echoed));
            sent.expect("the node reads");
            received.expect("all bytes");
            assert!(echoed == bytes, "{path} returns other bytes");
        }

        stream.shutdown().await.expect("the node reads");
        assert_eq!(stream.read(&mut [0]).await.expect("an end"), 0);
    };

    tokio::time::timeout(TIMEOUT, exchange)
        .await
        .unwrap_or_else(|_| panic!("{path} does not answer in time"));
}
