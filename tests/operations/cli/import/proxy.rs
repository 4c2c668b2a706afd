//! A proxy in front of a real server, to act at a chosen point of an import or to answer in the server's place.

use std::collections::BTreeMap;
use std::io::Write;
use std::net::{SocketAddr, TcpListener};
use std::sync::{Arc, Mutex};
use std::thread;

use redis::{Parser, Value};

/// Shows each request to `intercept`, and forwards those for which it has no reply. Runs until the tests end.
pub(super) fn start(
    server: SocketAddr,
    intercept: impl Fn(&[&str]) -> Option<Value> + Send + Sync + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, intercept) = (listener.local_addr().unwrap(), Arc::new(intercept));
    thread::spawn(move || {
        for mut client in listener.incoming().map(Result::unwrap) {
            let intercept = Arc::clone(&intercept);
            thread::spawn(move || {
                let (mut server, mut parser) = (super::connect(server, 0), Parser::new());
                while let Ok(request) = parser.parse_value(&mut client) {
                    let request: Vec<String> = redis::from_redis_value(request).unwrap();
                    let request: Vec<&str> = request.iter().map(String::as_str).collect();
                    let reply = intercept(&request).unwrap_or_else(|| {
                        let packed = redis::Cmd::new().arg(&request).get_packed_command();
                        server.send_packed_command(&packed).unwrap();
                        server.recv_response().unwrap()
                    });
                    client.write_all(encode(&reply).as_bytes()).unwrap();
                }
            });
        }
    });
    address
}

/// Sends a client's write for each key, after the key's first page and before its second. A key has the name of the
/// command that writes its pages.
pub(super) fn between_pages(
    server: SocketAddr,
    writes: BTreeMap<&'static str, String>,
) -> SocketAddr {
    let due = Mutex::new((super::connect(server, 0), writes));
    start(server, move |request| {
        let (client, due) = &mut *due.lock().unwrap();
        let key = *request.get(1).filter(|key| **key == request[0] && due.contains_key(**key))?;
        let length = if key == "XADD" { "XLEN" } else { "EXISTS" };
        if super::ask::<u64>(client, &format!("{length} {key}")) > 0 {
            super::send(client, &[&due.remove(key)?]);
        }
        None
    })
}

fn encode(value: &Value) -> String {
    match value {
        Value::Nil => "$-1\r\n".to_owned(),
        Value::Okay => "+OK\r\n".to_owned(),
        Value::Int(number) => format!(":{number}\r\n"),
        Value::SimpleString(text) => format!("+{text}\r\n"),
        Value::BulkString(text) => {
            format!("${}\r\n{}\r\n", text.len(), str::from_utf8(text).unwrap())
        }
        Value::Array(items) => {
            format!("*{}\r\n{}", items.len(), items.iter().map(encode).collect::<String>())
        }
        Value::ServerError(error) => {
            format!("-{} {}\r\n", error.code(), error.details().unwrap_or_default())
        }
        other => panic!("{other:?} is not RESP2"),
    }
}
