//! Invocations of apps, which are HTTP requests at the peer port and not calls on a link.

use bytes::Bytes;
use callboard_network::mtls::SecuredLinks;
use callboard_network::peer::INVOKE_PATH;
use http_body_util::Empty;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::Campaign;
use crate::hostile_peer::production::Production;

impl Campaign {
    /// Invokes the bank, which every app may do, but in the name of `prod/shop`.
    pub async fn invoke_as_another_app(&self, production: &Production) {
        assert_eq!(self.invoke_bank(production, "/rates/../rob").await, 403);
        assert_eq!(self.invoke_bank(production, "/rates").await, 200);

        let call = &production.bank_app.calls_to("/rates")[0];
        let caller = ["dapr-caller-namespace", "dapr-caller-app-id"].map(|name| call.header(name));
        assert_eq!(caller, [Some("dev"), Some("blog")]);
    }

    async fn invoke_bank(&self, production: &Production, path: &str) -> u16 {
        let links = &self.attacker.links;
        let tls = TlsConnector::from(links.secured().expect("links have mTLS").client());
        let stream = TcpStream::connect(production.bank.peer()).await;
        let stream = tls.connect(SecuredLinks::server_name(), stream.expect("connect"));
        let stream = TokioIo::new(stream.await.expect("the certificate is accepted"));
        let http2 = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await;
        let (mut client, connection) = http2.expect("it speaks HTTP/2");
        tokio::spawn(connection);

        let cluster = links.identity().cluster.expect("it has joined");
        let request = http::Request::get(format!("http://peer{INVOKE_PATH}{path}"))
            .header("callboard-cluster", cluster.to_string())
            .header("dapr-caller-namespace", "prod")
            .header("dapr-caller-app-id", "shop")
            .body(Empty::<Bytes>::new());
        let response = client.send_request(request.expect("a valid request")).await;
        response.expect("a response").status().as_u16()
    }
}
