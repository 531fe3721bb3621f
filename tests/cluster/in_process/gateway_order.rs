//! The gateway keeps the order of one connection's requests for a key while the key's slot changes owner. The
//! other nodes are fakes that learn of the change at different times.

use larder::cluster::slot_table::SlotTable;
use std::io::{BufReader, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use crate::nodes::{Node, bootstrapped_table, id, member, migrate, start_node_with_gateway};
use crate::support::client::{Client, encode};
use crate::support::frame::Frame;
use larder::base::slot::slot_of;
use larder::command::core::cover::GATEWAY_COVERS;

/// How long a fake node delays a reply while the test checks that nothing else happens.
const QUIET: Duration = Duration::from_millis(200);
/// Longest wait for an event.
const LIMIT: Duration = Duration::from_secs(30);

/// Reaction of a fake node to a request.
enum Answer {
    Say(String),
    /// Closes the connection.
    Hangup,
}

fn reply_text(text: &str) -> Answer {
    Answer::Say(format!("{text}\r\n"))
}

/// The requests that the fake nodes received and executed, in order.
#[derive(Default)]
struct Log {
    lines: Mutex<Vec<String>>,
    grown: Condvar,
}

impl Log {
    fn note(&self, line: impl Into<String>) -> usize {
        let mut lines = self.lines.lock().expect("no panic");
        lines.push(line.into());
        self.grown.notify_all();
        lines.len()
    }

    fn lines(&self) -> Vec<String> {
        self.lines.lock().expect("no panic").clone()
    }

    /// The number of lines equal to `line`.
    fn times(&self, line: &str) -> usize {
        self.lines().iter().filter(|found| *found == line).count()
    }

    /// Waits up to `limit` for a line and returns whether it appeared.
    fn has(&self, line: &str, limit: Duration) -> bool {
        let lines = self.lines.lock().expect("no panic");
        let missing = |lines: &mut Vec<String>| !lines.iter().any(|found| found == line);
        !self.grown.wait_timeout_while(lines, limit, missing).expect("no panic").1.timed_out()
    }
}

type Policy = dyn Fn(&Log, &str) -> Answer + Send + Sync;

/// Starts a fake node. `policy` decides on every request except those that open a connection. Returns its
/// port.
fn fake_node(log: &Arc<Log>, policy: impl Fn(&Log, &str) -> Answer + Send + Sync + 'static) -> u16 {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let log = Arc::clone(log);
    let policy: Arc<Policy> = Arc::new(policy);
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let log = Arc::clone(&log);
            let policy = Arc::clone(&policy);
            thread::spawn(move || serve_connection(stream, &log, &*policy));
        }
    });
    port
}

/// Serves one connection until either side closes it.
fn serve_connection(stream: TcpStream, log: &Log, policy: &Policy) -> Option<()> {
    let mut output = stream.try_clone().ok()?;
    let mut input = BufReader::new(stream);
    let mut slots_to_cover = None;
    loop {
        let request = Frame::read(&mut input, &mut Vec::new()).ok()?;
        let words: Vec<String> = request.items().iter().map(Frame::text).collect();
        if let Some(slots) = slots_to_cover.take() {
            // The result of the command follows.
            write!(output, "*2\r\n${}\r\n{slots}\r\n", String::len(&slots)).ok()?;
        }
        if words.get(2).is_some_and(|word| word == GATEWAY_COVERS) {
            slots_to_cover = words.get(3).cloned();
        }
        let answer = match words[0].as_str() {
            "CLIENT" => reply_text("+OK"),
            "HELLO" => reply_text("%0"),
            _ => policy(log, &words.join(" ")),
        };
        match answer {
            Answer::Say(text) => output.write_all(text.as_bytes()).ok()?,
            Answer::Hangup => return None,
        }
    }
}

/// A node with a gateway, two fake nodes, and a key of the first fake node.
struct TestGateway {
    node: Node,
    gateway: SocketAddr,
    table: Arc<SlotTable>,
    key: String,
    slot: u16,
}

impl TestGateway {
    fn new(ports: [u16; 2]) -> TestGateway {
        let (node, gateway) = start_node_with_gateway(0);
        let members = vec![member(0, node.address.port()), member(1, ports[0]), member(2, ports[1])];
        let table = Arc::new(bootstrapped_table(members));
        node.follow(&table);
        let theirs =
            |key: &String| table.owner(slot_of(key.as_bytes()).number()).map(|owner| owner.id) == Some(id(1));
        let key = (0..).map(|number| format!("k{number}")).find(theirs).expect("every node owns slots");
        let slot = slot_of(key.as_bytes()).number();
        TestGateway { node, gateway, table, key, slot }
    }

    fn connect(&self) -> Client {
        Client::connect(self.gateway).expect("the gateway")
    }

    /// Assigns the slot to another member in the gateway node's table only.
    fn assign_slot_to(&self, number: u8) {
        let mut table = SlotTable::clone(&self.table);
        migrate(&mut table, &[(self.slot, self.slot)], id(number));
        self.node.follow(&Arc::new(table));
    }
}

/// Sends requests in one write. `#` stands for the key.
fn send(client: &mut Client, key: &str, lines: &[&str]) {
    let words = |line: &str| line.split(' ').map(|word| word.replace('#', key)).collect::<Vec<_>>();
    let wire: Vec<u8> = lines.iter().flat_map(|line| encode(&words(line))).collect();
    client.send_raw(&wire);
}

/// The port of a fake node, set once all nodes have started.
#[derive(Default)]
struct Port(Mutex<u16>);

impl Port {
    fn moved(&self, slot: u16) -> Answer {
        reply_text(&format!("-MOVED {slot} 127.0.0.1:{}", self.0.lock().expect("no panic")))
    }
}

/// The slot of the key, which is the second word of a request.
fn slot_in(request: &str) -> u16 {
    slot_of(request.split(' ').nth(1).unwrap_or_default().as_bytes()).number()
}

#[test]
fn forwarded_requests_keep_their_order() {
    // The first owner forwards both requests, as it has lost the slot. The next owner learns of its slot
    // between them: it would return the first and execute the second.
    let log = Arc::new(Log::default());
    let first = Arc::new(Port::default());
    let second = Arc::new(Port::default());
    let to_second = Arc::clone(&second);
    let first_port = fake_node(&log, move |log, request| {
        log.note(format!("first: {request}"));
        to_second.moved(slot_in(request))
    });
    let to_first = Arc::clone(&first);
    let second_port = fake_node(&log, move |log, request| match log.note(format!("second: {request}")) {
        _ if log.lines().iter().filter(|line| line.starts_with("second")).count() == 1 => {
            to_first.moved(slot_in(request))
        }
        place => {
            log.note(format!("done: {request}"));
            reply_text(&format!(":{place}"))
        }
    });
    *first.0.lock().expect("no panic") = first_port;
    *second.0.lock().expect("no panic") = second_port;
    let stage = TestGateway::new([first_port, second_port]);
    let mut client = stage.connect();
    let requests: Vec<String> = (0..5).map(|number| format!("APPEND # {number}")).collect();
    let lines: Vec<&str> = requests.iter().map(String::as_str).collect();
    send(&mut client, &stage.key, &lines);
    for number in 0..5 {
        let reply = client.reply();
        assert!(matches!(reply, Frame::Integer(_)), "request {number}: {reply}\n{:#?}", log.lines());
    }
    let done: Vec<String> = log.lines().into_iter().filter(|line| line.starts_with("done")).collect();
    let expected: Vec<String> = (0..5).map(|number| format!("done: APPEND {} {number}", stage.key)).collect();
    assert_eq!(done, expected, "{:#?}", log.lines());
}

#[test]
fn local_requests_wait_for_forwarded_ones() {
    let log = Arc::new(Log::default());
    let owner = fake_node(&log, |log, request| {
        log.note(request);
        log.has("the owner may reply", LIMIT);
        reply_text(":1")
    });
    let stage = TestGateway::new([owner, owner]);
    let mut client = stage.connect();
    send(&mut client, &stage.key, &["APPEND # a"]);
    assert!(log.has(&format!("APPEND {} a", stage.key), LIMIT));
    stage.assign_slot_to(0);
    send(&mut client, &stage.key, &["APPEND # bb"]);
    let mut other = Client::connect(stage.node.address).expect("the node");
    let deadline = Instant::now() + QUIET;
    // Long enough for the next request to arrive, and to be executed if the order were broken.
    while Instant::now() < deadline {
        let exists = other.line(&format!("EXISTS {}", stage.key)).integer();
        assert_eq!(exists, 0, "the second request was executed before the first was answered");
    }
    log.note("the owner may reply");
    assert_eq!((client.reply().integer(), client.reply().integer()), (1, 2));
}

#[test]
fn a_protocol_switch_waits_for_forwarded_requests() {
    let log = Arc::new(Log::default());
    let owner = fake_node(&log, |log, request| {
        let place = log.note(request);
        if request.ends_with(" a") {
            let next = request.replace(" a", " b");
            assert!(!log.has(&next, QUIET), "the second request came before the first was answered");
        }
        reply_text(&format!(":{place}"))
    });
    let stage = TestGateway::new([owner, owner]);
    let mut client = stage.connect();
    send(&mut client, &stage.key, &["APPEND # a", "HELLO 3", "APPEND # b"]);
    assert_eq!(client.reply().integer(), 1);
    assert!(matches!(client.reply(), Frame::Map(_)));
    assert_eq!(client.reply().integer(), 2);
}

#[test]
fn commands_for_all_nodes_keep_their_order() {
    // A flush behind a forwarded write must also delete that write.
    let log = Arc::new(Log::default());
    let second = Arc::new(Port::default());
    let to_second = Arc::clone(&second);
    let first_port = fake_node(&log, move |log, request| {
        if request.starts_with("SET") {
            return to_second.moved(slot_in(request));
        }
        log.note(request);
        reply_text("+OK")
    });
    let second_port = fake_node(&log, |log, request| {
        log.note(request);
        reply_text("+OK")
    });
    *second.0.lock().expect("no panic") = second_port;
    let stage = TestGateway::new([first_port, second_port]);
    let mut client = stage.connect();
    send(&mut client, &stage.key, &["SET # 1", "FLUSHALL", "SET # 2"]);
    for _ in 0..3 {
        assert_eq!(client.reply().to_string(), "OK");
    }
    let set = |value: u8| format!("SET {} {value}", stage.key);
    assert_eq!(log.lines(), [set(1), "FLUSHALL".to_owned(), "FLUSHALL".to_owned(), set(2)]);
}

#[test]
fn reads_are_not_retried_after_a_later_write() {
    let log = Arc::new(Log::default());
    let owner = fake_node(&log, |log, request| {
        log.note(request);
        match request {
            "GET other" => reply_text("$-1"),
            _ if request.starts_with("GET") => {
                // The write behind it is under way by then.
                log.has("go on", QUIET);
                Answer::Hangup
            }
            _ => reply_text(":1"),
        }
    });
    let stage = TestGateway::new([owner, owner]);
    let mut client = stage.connect();
    send(&mut client, &stage.key, &["GET #", "SET # 2"]);
    for request in ["GET", "SET"] {
        let reply = client.reply();
        let known =
            matches!(&reply, Frame::Error(text) if text.contains("may or may not have been executed"));
        assert!(known, "{request}: {reply}");
    }
    assert_eq!(log.times(&format!("GET {}", stage.key)), 1, "{:#?}", log.lines());
}

#[test]
fn requests_behind_a_refused_one_fail_until_the_gateway_confirms() {
    let (nodes, table) = crate::nodes::cluster(2);
    let of_first =
        |key: &String| table.owner(slot_of(key.as_bytes()).number()).map(|owner| owner.id) == Some(id(0));
    let mut keys = (0..).map(|number| format!("k{number}")).filter(of_first);
    let key = keys.next().expect("every node owns slots");
    let other = keys.next().expect("and another");
    let slot = slot_of(key.as_bytes()).number();
    let mut without = SlotTable::clone(&table);
    migrate(&mut without, &[(slot, slot)], id(1));
    let mut link = nodes[0].connect(false);
    let mut plain = nodes[0].connect(false);
    link.check("CLIENT CAPA larder-gateway-order", "OK");
    link.check(&format!("APPEND {key} a"), "1");
    nodes[0].follow(&Arc::new(without));
    for client in [&mut link, &mut plain] {
        let reply = client.line(&format!("APPEND {key} b"));
        assert!(matches!(&reply, Frame::Error(text) if text.starts_with("MOVED ")), "{reply}");
    }
    nodes[0].follow(&table);
    // The slot is back, but requests behind the refused one must not run before it.
    for _ in 0..2 {
        link.check(&format!("APPEND {key} c"), "-CLUSTERDOWN Hash slot not served");
    }
    link.check(&format!("APPEND {other} x"), "1");
    plain.check(&format!("APPEND {key} d"), "2");
    link.check("CLIENT CAPA larder-gateway-order", "OK");
    link.check(&format!("APPEND {key} b"), "3");
}
