//! Echo services on quinn and smol. Each must return its input, and answer again after the faults.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use eraft_testbed::{Client, Error, Node, RequestId, Rng, Sim, Test, Tokio, Workload, always, oracles};
use quinn::rustls::RootCertStore;
use quinn::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const PORT: u16 = 7000;
const BYTES_MAX: usize = 8_000;

static IDENTITY: LazyLock<rcgen::CertifiedKey<rcgen::KeyPair>> =
    LazyLock::new(|| rcgen::generate_simple_self_signed(["echo".to_owned()]).expect("a certificate"));

/// An operation is the length of a message.
struct Echo;

impl Workload for Echo {
    type Op = usize;
    type Ret = ();

    fn generate(rng: &mut Rng, _: RequestId) -> Option<usize> {
        Some(1 + rng.below(BYTES_MAX as u64) as usize)
    }
}

fn message(length: usize) -> Vec<u8> {
    (0..length).map(|place| (place % 251) as u8).collect()
}

async fn quinn_server(_: Node) -> Result<(), Error> {
    let key = PrivatePkcs8KeyDer::from(IDENTITY.signing_key.serialize_der());
    let config = quinn::ServerConfig::with_single_cert(vec![IDENTITY.cert.der().clone()], key.into())?;
    let endpoint = quinn::Endpoint::server(config, format!("[::]:{PORT}").parse()?)?;
    while let Some(incoming) = endpoint.accept().await {
        tokio::spawn(async move {
            let connection = incoming.await?;
            let (mut output, mut input) = connection.accept_bi().await?;
            output.write_all(&input.read_to_end(BYTES_MAX).await?).await?;
            output.finish()?;
            Ok::<_, Error>(connection.closed().await)
        });
    }
    Ok(())
}

async fn quinn_client(client: Client<Echo>) -> Result<(), Error> {
    let (mut endpoint, mut roots) =
        (quinn::Endpoint::client(([0, 0, 0, 0], 0).into())?, RootCertStore::empty());
    roots.add(IDENTITY.cert.der().clone())?;
    endpoint.set_default_client_config(quinn::ClientConfig::with_root_certificates(Arc::new(roots))?);
    client
        .run(async move |call| {
            let address = tokio::net::lookup_host(call.endpoint(PORT)).await?.next().ok_or("no address")?;
            let (mut output, mut input) = endpoint.connect(address, "echo")?.await?.open_bi().await?;
            output.write_all(&message(call.op)).await?;
            output.finish()?;
            always!(input.read_to_end(BYTES_MAX).await? == message(call.op), "QUIC returns the message");
            Ok(())
        })
        .await
}

async fn smol_server() -> Result<(), Error> {
    let (executor, listener) =
        (smol::LocalExecutor::new(), smol::Async::<std::net::TcpListener>::bind(([0, 0, 0, 0], PORT))?);
    let accept = async {
        loop {
            let (stream, _) = listener.accept().await?;
            let echo = async move {
                smol::Timer::after(Duration::from_millis(1)).await;
                smol::io::copy(&stream, &stream).await
            };
            executor.spawn(echo).detach();
        }
    };
    executor.run(accept).await
}

async fn tcp_client(client: Client<Echo>) -> Result<(), Error> {
    client
        .run(async |call| {
            let (mut stream, mut answer) =
                (tokio::net::TcpStream::connect(call.endpoint(PORT)).await?, vec![0; call.op]);
            stream.write_all(&message(call.op)).await?;
            stream.read_exact(&mut answer).await?;
            always!(answer == message(call.op), "TCP returns the message");
            Ok(())
        })
        .await
}

pub fn tests() -> Vec<Test> {
    let sim = |name| -> Sim<Tokio> {
        Sim::tokio(name)
            .operations(12)
            .fault_phase(Duration::from_secs(2))
            .check(oracles::recovers_within(Duration::from_secs(2)))
    };
    let smol = sim("smol").nodes(1, async |_| smol::block_on(smol_server()));
    // smol's reactor is a static. Its thread must run on a host that never fails, and a node must not take its lock, as
    // `smol::block_on` does. Its timers must all use one clock.
    let restarted = sim("smol-restarted")
        .setup(async || {
            smol::Timer::after(Duration::from_millis(1)).await;
            Ok(())
        })
        .nodes(1, async |_| smol::future::block_on(smol_server()));
    vec![
        sim("quinn").nodes(1, quinn_server).clients(2, quinn_client).into(),
        smol.clients(2, tcp_client).faults(["net.*", "clock.*", "node.pause"]).into(),
        restarted.clients(2, tcp_client).faults(["net.*", "node.crash", "node.kill", "node.pause"]).into(),
    ]
}
