//! Checks an HTTP service that keeps one value: `PUT /` writes it and `GET /` reads it. To check another one, put its address
//! and its requests here; `cargo run -p eraft-checker --example http`.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use eraft_checker::Recorder;
use eraft_checker::models::register::{Register, RegisterOp, RegisterRet};

pub(crate) fn main() -> io::Result<()> {
    let url = format!("http://{}/", start_service()?);
    let http = ureq::config::Config::builder()
        .timeout_global(Some(Duration::from_secs(10)))
        .proxy(None)
        .build()
        .new_agent();
    let recorder = Recorder::new();
    thread::scope(|clients| {
        for client in 0..4 {
            let (recorder, http, url) = (&recorder, &http, &url);
            clients.spawn(move || {
                for number in 0..100 {
                    let value = format!("{client}.{number}");
                    let call = recorder.invoke(RegisterOp::Write { key: None, value: value.as_str().into() });
                    match http.put(url).send(&value) {
                        Ok(_) => call.ok(RegisterRet::Done),
                        Err(_) => call.unknown(),
                    }
                    let call = recorder.invoke(RegisterOp::Read { key: None });
                    match http.get(url).call().and_then(|mut response| response.body_mut().read_to_string()) {
                        Ok(read) => call.ok(RegisterRet::Value(Some(read.as_str().into()))),
                        Err(_) => call.unknown(),
                    }
                }
            });
        }
    });
    recorder.assert(&Register::plain());
    println!("linearizable");
    Ok(())
}

/// The service, here on a free port of this machine.
fn start_service() -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let value = Arc::new(Mutex::new(String::new()));
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let value = Arc::clone(&value);
            thread::spawn(move || answer(stream, &value));
        }
    });
    Ok(address)
}

fn answer(stream: TcpStream, value: &Mutex<String>) -> io::Result<()> {
    let mut request = BufReader::new(&stream);
    let (mut method, mut length) = (String::new(), 0);
    request.read_line(&mut method)?;
    for line in request.by_ref().lines() {
        match line?.to_lowercase().split_once(": ") {
            Some(("content-length", bytes)) => length = bytes.parse().unwrap_or(0),
            Some(_) => {}
            None => break,
        }
    }
    let mut body = String::new();
    request.take(length).read_to_string(&mut body)?;
    let mut value = value.lock().expect("no client panics with it");
    if method.starts_with("PUT") {
        *value = body;
    }
    write!(&stream, "HTTP/1.0 200 OK\r\n\r\n{}", *value)
}
