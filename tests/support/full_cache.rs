//! Large loads on a full cache, which a single server and a gateway must both serve.

use std::net::SocketAddr;
use std::thread;

use super::client::{Client, encode};
use super::documents::{count, noise};
use super::frame::Frame;
use super::limits::{MEGABYTE, peak_bytes};

/// Writes through `client` until the node of `observer` evicts. Compression must be off.
pub fn fill(client: &mut Client, observer: &mut Client) {
    const BATCH: usize = 32;
    let mut numbers = 0..;
    while count(observer, "evicted_keys") == 0 {
        for number in numbers.by_ref().take(BATCH) {
            client.send_line(&format!("SETRANGE fill:{number} 249999 x"));
        }
        for _ in 0..BATCH {
            client.expect("250000");
        }
    }
}

/// Asserts the promised peak of resident memory, for the process that `observer` is connected to.
#[track_caller]
pub fn assert_promised_peak(observer: &mut Client) {
    let bytes = peak_bytes(count(observer, "process_id") as u32);
    let max_bytes = count(observer, "maxmemory") / 4 * 5 + 32 * MEGABYTE;
    let figures = format!(
        "a peak of {} MB, of at most {} MB",
        bytes / MEGABYTE,
        max_bytes / MEGABYTE
    );
    println!("{figures}");
    assert!(bytes <= max_bytes, "{figures}");
}

/// Sends `GET`s for values of 1 KB as redis-py does: it writes all of them before it reads a reply.
pub fn read_in_one_pipeline(client: &mut Client, requests: usize) {
    const KEYS: usize = 100;
    let values: Vec<String> = (0..KEYS).map(|number| noise(number, 1024)).collect();
    let mut reads = Vec::new();
    for (number, value) in values.iter().enumerate() {
        // With short keys, the sockets alone could hold the pipeline.
        let key = format!("page:{number:050}");
        assert_eq!(client.cmd(&["SET", &key, value]).text(), "OK");
        reads.extend(encode(&["GET", &key]));
    }

    client.send_raw(&reads.repeat(requests / KEYS));
    for value in values.iter().cycle().take(requests) {
        assert_eq!(client.reply().text(), *value);
    }
}

/// Writes a list of 25 MB, and drains it with `requests`, whose last reply must have all of it.
pub fn drain_large_list(client: &mut Client, requests: &[&str]) {
    const ELEMENTS: usize = 2500;
    let element = noise(0, 10_000);
    let push = [vec!["RPUSH", "list"], vec![&element; 100]].concat();
    while client.cmd(&push).integer() < ELEMENTS as i64 {}

    for request in requests {
        client.send_line(request);
    }
    for _ in 1..requests.len() {
        client.reply();
    }
    let reply = client.reply();
    let elements = match reply.items() {
        [Frame::Array(elements), _deleted] => elements,
        elements => elements,
    };
    assert_eq!(elements.len(), ELEMENTS);
    client.check("EXISTS list", "0");
}

/// The usual ways to take all elements of a list.
pub const DRAINS: [&[&str]; 2] = [
    &["MULTI", "LRANGE list 0 -1", "DEL list", "EXEC"],
    &["LPOP list 100000"],
];

/// A hundred clients send `subscription`, and each must get the message of 1 MB that `request` of
/// `sender` causes. The message is the last argument of that request.
pub fn receive_one_large_message(
    address: SocketAddr,
    subscription: &str,
    sender: &mut Client,
    request: &[&str],
) {
    let subscribe = |_| {
        let client = Client::connect_with_small_segments(address).expect("a connection");
        let mut client = client.hello3();
        client.send_line(subscription);
        assert!(!client.receive().is_error());
        client
    };
    let mut recipients: Vec<Client> = (0..100).map(subscribe).collect();

    let message = "x".repeat(MEGABYTE);
    assert!(!sender.cmd(&[request, &[&message]].concat()).is_error());
    for recipient in &mut recipients {
        // A monitor first sees the other recipients connect.
        while recipient.last_raw().len() < MEGABYTE {
            recipient.receive();
        }
    }
}

/// So many clients read one value of 10 MB at once, and then eight write such values.
pub fn read_and_write_large_values(address: SocketAddr, readers: usize) {
    let connect = || Client::connect(address).expect("a connection");
    let value = &noise(0, 10 * MEGABYTE);
    assert_eq!(connect().cmd(&["SET", "large", value]).text(), "OK");

    let mut readers: Vec<Client> = (0..readers).map(|_| connect()).collect();
    for reader in &mut readers {
        reader.send_line("GET large");
    }
    for reader in &mut readers {
        let reply = reader.reply();
        assert!(
            matches!(&reply, Frame::Bulk(bytes) if bytes == value.as_bytes()),
            "{:.200}",
            reply.to_string()
        );
    }

    thread::scope(|scope| {
        for writer in 0..8 {
            let mut client = connect();
            scope.spawn(move || {
                for round in 0..3 {
                    assert_eq!(
                        client
                            .cmd(&["SET", &format!("large:{writer}:{round}"), value])
                            .to_string(),
                        "OK"
                    );
                }
            });
        }
    });
}
