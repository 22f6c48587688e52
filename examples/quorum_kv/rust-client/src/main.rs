//! A splitbrain client program. It reads one request per line, calls the server, and prints the reply.

use serde_json::{Value, json};
use std::error::Error;
use std::io::{Read, Write, stdin};
use std::net::TcpStream;

const NO_EFFECT: u8 = 11;
const UNKNOWN_OUTCOME: u8 = 13;
const KEY_ABSENT: u8 = 20;

fn handle(server: &mut String, request: &Value) -> Value {
    let key = request["key"].as_str().unwrap_or_default();
    match request["type"].as_str().unwrap() {
        "init" => {
            *server = request["address"].as_str().unwrap().to_owned();
            json!({"type": "init_ok"})
        }
        "read" => match call(server, "GET", key, "") {
            Ok((200, body)) => match body.parse::<Value>() {
                Ok(value) => json!({"type": "read_ok", "value": value}),
                Err(_) => json!({"type": "read_ok", "value": body}), // the checker reports it
            },
            Ok((404, _)) => failure(KEY_ABSENT, String::new()),
            other => failure(NO_EFFECT, format!("{other:?}")),
        },
        "write" => match call(server, "PUT", key, &request["value"].to_string()) {
            Ok((200, _)) => json!({"type": "write_ok"}),
            other => failure(UNKNOWN_OUTCOME, format!("{other:?}")),
        },
        other => panic!("undeclared operation {other}"),
    }
}

fn failure(code: u8, text: String) -> Value {
    json!({"type": "error", "code": code, "text": text})
}

/// Returns the status and the body. splitbrain replaces a client that takes too long.
fn call(
    server: &str,
    method: &str,
    key: &str,
    body: &str,
) -> Result<(u16, String), Box<dyn Error>> {
    let length = body.len();
    let request = format!("{method} /kv/{key} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}");
    let mut connection = TcpStream::connect(server)?;
    connection.write_all(request.as_bytes())?;
    let mut response = String::new();
    connection.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or("no response")?;
    let status = head.split(' ').nth(1).ok_or("no status")?.parse()?;
    Ok((status, body.to_owned()))
}

fn main() -> Result<(), Box<dyn Error>> {
    println!("{}", json!({"operations": ["read", "write"]}));
    let mut server = String::new();
    for line in stdin().lines() {
        let message: Value = line?.parse()?;
        let mut body = handle(&mut server, &message["body"]);
        body["in_reply_to"] = message["body"]["msg_id"].clone();
        let reply = json!({"src": message["dest"], "dest": message["src"], "body": body});
        println!("{reply}");
    }
    Ok(())
}
