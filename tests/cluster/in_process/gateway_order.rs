//! The gateway keeps the order of one connection's requests for a key while the key's slot changes
//! owner. The other nodes are fakes that learn of the change at different times.

use larder::base::slot::slot_of;
use larder::cluster_rules::id::{NodeId, NodeProcess};
use larder::cluster_rules::slot_table::{Member, SlotTable};
use larder::command::core::gateway_link::{LinkMessage, Refusal};
use larder::hub::Hub;
use larder::hub::cluster::links::{Link, LinkCipher};
use larder::hub::pubsub::SubscriptionKind;
use larder::resp::args::OwnedArgs;
use larder::resp::reply::Reply;
use larder::socket::transport::Transport;
use larder_gateway::limits::{GATEWAY_RETRY, GATEWAY_SILENCE};
use std::io::{self, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex};
use std::task::Context;
use std::thread;
use std::time::{Duration, Instant};

use crate::in_process::nodes::{
    Node, bootstrapped_table, declare_dead, id, member, migrate, start_node_with_gateway,
};
use support::client::{Client, encode};
use support::embedded::client_of;
use support::frame::Frame;
use support::server::wait_until;

/// How long a fake node delays a reply while the test checks that nothing else happens.
const QUIET: Duration = Duration::from_millis(200);
/// Longest wait for an event.
const LIMIT: Duration = Duration::from_secs(30);
const SHORT_HOLD: &str = "gateway-hold-timeout 500";
/// A script's loop that [`TestGateway::during_script`] ends.
const UNTIL_RELEASED: &str = "while redis.call('PUBSUB', 'NUMSUB', 'released')[2] == 0 do end";

/// Reaction of a fake node to a request.
enum Answer {
    Say(String),
    Refuse(Refusal),
    /// Closes the connection.
    Hangup,
}

fn reply_text(text: &str) -> Answer {
    Answer::Say(format!("{text}\r\n"))
}

fn encode_refusal(refusal: Refusal) -> Vec<u8> {
    let mut reply = Reply::default();
    refusal.write(&mut reply);
    let mut bytes = Vec::new();
    reply.take_into(&mut bytes);
    bytes
}

/// The cipher of the links to and from fake nodes.
struct NoCipher;

impl LinkCipher for NoCipher {
    fn encrypt(&mut self, plaintext: &[u8], output: &mut Vec<u8>) -> io::Result<usize> {
        output.write(plaintext)
    }

    fn decrypt(&mut self, input: &[u8], plaintext: &mut Vec<u8>) -> io::Result<usize> {
        plaintext.write(input)
    }

    fn follow_secrets(&mut self, _: &mut Context<'_>, _: &mut Vec<u8>) -> io::Result<()> {
        Ok(())
    }
}

/// Opens a link without a handshake.
fn open_link(address: SocketAddr, node: NodeId) -> io::Result<Link> {
    into_link(TcpStream::connect(address)?, node)
}

fn into_link(socket: TcpStream, node: NodeId) -> io::Result<Link> {
    socket.set_nonblocking(true)?;
    Ok(Link {
        socket: Transport::Detached(socket),
        cipher: Box::new(NoCipher),
        node: NodeProcess {
            id: node,
            incarnation: 1,
        },
    })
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
        !self
            .grown
            .wait_timeout_while(lines, limit, missing)
            .expect("no panic")
            .1
            .timed_out()
    }
}

type Policy = dyn Fn(&Log, &str) -> Answer + Send + Sync;

/// Starts a fake node. `policy` decides on every request except those that open a connection.
/// Returns its port.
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

fn args_of(request: &Frame) -> OwnedArgs {
    let raw = request.items().iter().map(|word| {
        if let Frame::Bulk(bytes) = word {
            &bytes[..]
        } else {
            &[]
        }
    });
    OwnedArgs::from_slices(&raw.collect::<Vec<&[u8]>>())
}

/// Serves one connection until either side closes it. Like a real node, it refuses the requests of
/// a slot behind a refused one, until the gateway acknowledges that.
fn serve_connection(stream: TcpStream, log: &Log, policy: &Policy) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    let mut output = stream.try_clone().ok()?;
    let mut input = BufReader::new(stream);
    let mut slots_to_cover = None;
    let mut refused_slots = Vec::new();
    loop {
        let request = Frame::read(&mut input, &mut Vec::new()).ok()?;
        if let Some(slots) = slots_to_cover.take() {
            // The result of the command follows.
            write!(output, "*2\r\n${}\r\n{slots}\r\n", String::len(&slots)).ok()?;
        }
        let args = args_of(&request);
        if let Some(message) = LinkMessage::decode(args.as_args()) {
            match message {
                LinkMessage::Cover(slots) => slots_to_cover = slots.map(str::to_owned),
                LinkMessage::AcknowledgeRefusals => refused_slots.clear(),
                _ => {}
            }
            let is_reservation = matches!(message, LinkMessage::Reserve(_));
            let reply = if is_reservation { ":1" } else { "+OK" };
            write!(output, "{reply}\r\n").ok()?;
            continue;
        }
        let words: Vec<String> = request.items().iter().map(Frame::text).collect();
        let slot = words.get(1).map(|key| slot_of(key.as_bytes()));
        let answer = match words[0].as_str() {
            "HELLO" => reply_text("%0"),
            _ if slot.is_some() && refused_slots.contains(&slot) => {
                Answer::Refuse(Refusal::SlotNotServed)
            }
            _ => policy(log, &words.join(" ")),
        };
        match answer {
            Answer::Say(text) => output.write_all(text.as_bytes()).ok()?,
            Answer::Refuse(refusal) => {
                refused_slots.push(slot);
                output.write_all(&encode_refusal(refusal)).ok()?;
            }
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
        Self::with_ids(ports, [id(1), id(2)])
    }

    /// The fake nodes present these ids, whatever the slot table says.
    fn with_ids(ports: [u16; 2], ids: [NodeId; 2]) -> TestGateway {
        let (node, gateway) = start_node_with_gateway(0);
        let mut requests = node
            .hub
            .cluster
            .gateway_links
            .take_dial_requests()
            .expect("no node's tasks run");
        let hub = Arc::downgrade(&node.hub);
        thread::spawn(move || {
            while let Some(request) = requests.blocking_recv() {
                let fake = ports
                    .iter()
                    .position(|port| *port == request.address.port());
                let link = match (fake, hub.upgrade()) {
                    (Some(at), _) => open_link(request.address, ids[at]),
                    (None, Some(hub)) => into_link(link_to(&hub, id(0)), id(0)),
                    (None, None) => return,
                };
                drop(request.result.send(link));
            }
        });
        let fake = |number, port| Member {
            peer_address: (Ipv4Addr::LOCALHOST, port).into(),
            ..member(number, 1)
        };
        let members = vec![
            member(0, node.address.port()),
            fake(1, ports[0]),
            fake(2, ports[1]),
        ];
        let table = Arc::new(bootstrapped_table(members));
        node.follow(&table);
        let theirs = |key: &String| {
            table
                .owner(slot_of(key.as_bytes()).number())
                .map(|owner| owner.id)
                == Some(id(1))
        };
        let key = (0..)
            .map(|number| format!("k{number}"))
            .find(theirs)
            .expect("every node owns slots");
        let slot = slot_of(key.as_bytes()).number();
        TestGateway {
            node,
            gateway,
            table,
            key,
            slot,
        }
    }

    fn connect(&self) -> Client {
        Client::connect(self.gateway).expect("the gateway")
    }

    /// Sets a parameter of the gateway's node alone.
    fn configure(&self, setting: &str) {
        let mut control = Client::connect(self.node.address).expect("the node");
        control.check(&format!("CONFIG SET {setting}"), "OK");
    }

    /// Assigns the slot to another member in the gateway node's table only.
    fn assign_slot_to(&self, number: u8) {
        let mut table = SlotTable::clone(&self.table);
        migrate(&mut table, &[(self.slot, self.slot)], id(number));
        self.node.follow(&Arc::new(table));
    }

    /// A key of the gateway's own node.
    fn local_key(&self) -> String {
        let is_local = |key: &String| {
            let owner = self.table.owner(slot_of(key.as_bytes()).number());
            owner.is_some_and(|owner| owner.id == id(0))
        };
        (0..)
            .map(|number| format!("s{number}"))
            .find(is_local)
            .expect("every node owns slots")
    }

    /// A script that keeps the worker within its batch until [`Self::during_script`] ends it. It
    /// writes first, so that it cannot move to the thread for long scripts.
    fn stalling_script(&self) -> Vec<u8> {
        let text = format!("redis.call('INCR', KEYS[1]) {UNTIL_RELEASED}");
        encode(&["EVAL", &text, "1", &self.local_key()])
    }

    /// Waits until a script with [`UNTIL_RELEASED`] runs, calls `change`, and ends the script.
    fn during_script(&self, change: impl FnOnce()) {
        let hub = &self.node.hub;
        wait_until("the script runs", || {
            hub.scripting.running.oldest_start().is_some()
        });
        change();

        // A client's SUBSCRIBE would wait for the node's only worker.
        hub.pubsub
            .subscribe(SubscriptionKind::Channel, b"released", &client_of(hub));
    }
}

/// Sends requests in one write. `#` stands for the key.
fn send(client: &mut Client, key: &str, lines: &[&str]) {
    let words = |line: &str| {
        line.split(' ')
            .map(|word| word.replace('#', key))
            .collect::<Vec<_>>()
    };
    let wire: Vec<u8> = lines.iter().flat_map(|line| encode(&words(line))).collect();
    client.send_raw(&wire);
}

fn moved_to(number: u8) -> Answer {
    Answer::Refuse(Refusal::Moved(id(number)))
}

#[test]
fn requests_go_only_to_members() {
    let log = Arc::new(Log::default());
    let redirecting = fake_node(&log, |_, _| moved_to(2));
    let stranger = fake_node(&log, |log, request| {
        log.note(request);
        reply_text("+OK")
    });
    let stage = TestGateway::with_ids([redirecting, stranger], [id(1), id(7)]);
    let mut client = stage.connect();
    stage.configure(SHORT_HOLD);
    let reply = client.cmd(&["SET", &stage.key, "1"]).to_string();
    assert!(
        reply.starts_with(&format!("-CLUSTERDOWN Slot {} waits for node ", stage.slot)),
        "{reply}"
    );
    assert!(log.lines().is_empty(), "{:#?}", log.lines());
}

#[test]
fn forwarded_requests_keep_their_order() {
    // The first owner forwards both requests, as it has lost the slot. The next owner learns of its
    // slot between them: it would return the first and execute the second.
    let log = Arc::new(Log::default());
    let first_port = fake_node(&log, move |log, request| {
        log.note(format!("first: {request}"));
        moved_to(2)
    });
    let second_port = fake_node(&log, move |log, request| {
        match log.note(format!("second: {request}")) {
            _ if log
                .lines()
                .iter()
                .filter(|line| line.starts_with("second"))
                .count()
                == 1 =>
            {
                moved_to(1)
            }
            place => {
                log.note(format!("done: {request}"));
                reply_text(&format!(":{place}"))
            }
        }
    });
    let stage = TestGateway::new([first_port, second_port]);
    let mut client = stage.connect();
    let requests: Vec<String> = (0..5).map(|number| format!("APPEND # {number}")).collect();
    let lines: Vec<&str> = requests.iter().map(String::as_str).collect();
    send(&mut client, &stage.key, &lines);
    for number in 0..5 {
        let reply = client.reply();
        assert!(
            matches!(reply, Frame::Integer(_)),
            "request {number}: {reply}\n{:#?}",
            log.lines()
        );
    }
    let done: Vec<String> = log
        .lines()
        .into_iter()
        .filter(|line| line.starts_with("done"))
        .collect();
    let expected: Vec<String> = (0..5)
        .map(|number| format!("done: APPEND {} {number}", stage.key))
        .collect();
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
        assert_eq!(
            exists, 0,
            "the second request was executed before the first was answered"
        );
    }
    log.note("the owner may reply");
    assert_eq!((client.reply().integer(), client.reply().integer()), (1, 2));
}

/// Logs a request as done, and replies with the number of its line.
fn execute(log: &Log, request: &str) -> Answer {
    let place = log.note(format!("done: {request}"));
    reply_text(&format!(":{place}"))
}

/// Reads the replies to two `APPEND`s and the stalling script between them. Asserts that
/// [`execute`] has got the `APPEND`s in their order.
#[track_caller]
fn assert_appends_keep_their_order(client: &mut Client, log: &Log, key: &str) {
    for _ in 0..3 {
        let reply = client.reply();
        assert!(!matches!(reply, Frame::Error(_)), "{reply}");
    }

    let mut done = log.lines();
    done.retain(|line| line.starts_with("done"));
    let expected = ["a", "b"].map(|value| format!("done: APPEND {key} {value}"));
    assert_eq!(done, expected);
}

/// A preempted worker has the same effect as the script.
#[test]
fn a_table_that_arrives_within_a_batch_lets_no_request_overtake() {
    let log = Arc::new(Log::default());
    let former_owner = fake_node(&log, |log, request| {
        log.note(request);
        log.has("the script has ended", LIMIT);
        // Long enough for the second request to reach the next owner, if the order were broken.
        log.has(&format!("done: {}", request.replace(" a", " b")), QUIET);
        moved_to(2)
    });
    let stage = TestGateway::new([former_owner, fake_node(&log, execute)]);
    let mut client = stage.connect();
    send(&mut client, &stage.key, &["APPEND # a"]);
    assert!(log.has(&format!("APPEND {} a", stage.key), LIMIT));

    let second = encode(&["APPEND", &stage.key, "b"]);
    client.send_raw(&[stage.stalling_script(), second].concat());
    stage.during_script(|| stage.assign_slot_to(2));
    log.note("the script has ended");

    assert_appends_keep_their_order(&mut client, &log, &stage.key);
}

/// The first request meets the link that has just failed, and the second one its successor. If a
/// busy machine delays the first one for `GATEWAY_RETRY`, the test shows nothing, and passes.
#[test]
fn a_link_that_reopens_within_a_batch_lets_no_request_overtake() {
    let log = Arc::new(Log::default());
    let owner = fake_node(&log, |log, request| {
        if request.starts_with("INCR") {
            return Answer::Hangup;
        }
        execute(log, request)
    });
    let stage = TestGateway::new([owner, owner]);
    let [first, second] = ["a", "b"].map(|value| encode(&["APPEND", &stage.key, value]));
    let batch = [first, stage.stalling_script(), second].concat();
    let mut client = stage.connect();

    let mut breaker = stage.connect();
    send(&mut breaker, &stage.key, &["INCR #"]);
    assert_eq!(breaker.reply_or_close(), None);
    client.send_raw(&batch);
    stage.during_script(|| thread::sleep(GATEWAY_RETRY));

    assert_appends_keep_their_order(&mut client, &log, &stage.key);
}

/// The old thread closes its links when it is replaced, and the first request is still unsent then.
#[test]
fn a_worker_that_is_replaced_within_a_batch_lets_no_request_overtake() {
    let log = Arc::new(Log::default());
    let owner = fake_node(&log, execute);
    let stage = TestGateway::new([owner, owner]);
    let mut client = stage.connect();
    stage.configure("busy-reply-threshold 1");

    let [first, second] = ["a", "b"].map(|value| encode(&["APPEND", &stage.key, value]));
    client.send_raw(&[first, stage.stalling_script(), second].concat());
    // The node has one worker, so any reply shows that its next thread serves.
    stage.during_script(|| drop(stage.connect().line("PING")));

    assert_appends_keep_their_order(&mut client, &log, &stage.key);
}

/// `DEL` names a key of this node, which a script holds, and a key of another node. The deletion of
/// the second key must follow the client's earlier write to it, on the same link.
#[test]
fn a_split_request_that_meets_a_script_overtakes_no_write() {
    let log = Arc::new(Log::default());
    let owner = fake_node(&log, |log, request| {
        if let Some(key) = request.strip_prefix("APPEND ") {
            // Long enough for the next request to arrive, if it took another link.
            log.has(&format!("done: DEL {}", key.replace(" a", "")), QUIET);
        }
        execute(log, request)
    });
    let stage = TestGateway::new([owner, owner]);
    let local_key = stage.local_key();
    let [mut scripter, mut client] = [stage.connect(), stage.connect()];
    let expected = [
        format!("done: APPEND {} a", stage.key),
        format!("done: DEL {}", stage.key),
    ];

    // The script only reads, so it leaves the worker free and holds the slot of its key.
    scripter.send_raw(&encode(&["EVAL", UNTIL_RELEASED, "1", &local_key]));
    stage.during_script(|| {
        wait_until("the script holds its slot", || {
            stage.node.hub.keyspace.has_reservations()
        });
        let delete = format!("DEL {local_key} #");
        send(&mut client, &stage.key, &["APPEND # a", &delete]);
        assert!(log.has(&expected[0], LIMIT));
        assert!(!log.has(&expected[1], QUIET), "a part has run alone");
    });

    assert!(log.has(&expected[1], LIMIT));
    assert_eq!(log.lines(), expected);
}

#[test]
fn a_protocol_switch_waits_for_forwarded_requests() {
    let log = Arc::new(Log::default());
    let owner = fake_node(&log, |log, request| {
        let place = log.note(request);
        if request.ends_with(" a") {
            let next = request.replace(" a", " b");
            assert!(
                !log.has(&next, QUIET),
                "the second request came before the first was answered"
            );
        }
        reply_text(&format!(":{place}"))
    });
    let stage = TestGateway::new([owner, owner]);
    let mut client = stage.connect();
    send(
        &mut client,
        &stage.key,
        &["APPEND # a", "HELLO 3", "APPEND # b"],
    );
    assert_eq!(client.reply().integer(), 1);
    assert!(matches!(client.reply(), Frame::Map(_)));
    assert_eq!(client.reply().integer(), 2);
}

#[test]
fn commands_for_all_nodes_keep_their_order() {
    // A flush behind a forwarded write must also delete that write.
    let log = Arc::new(Log::default());
    let first_port = fake_node(&log, move |log, request| {
        if request.starts_with("SET") {
            return moved_to(2);
        }
        log.note(request);
        reply_text("+OK")
    });
    let second_port = fake_node(&log, |log, request| {
        log.note(request);
        reply_text("+OK")
    });
    let stage = TestGateway::new([first_port, second_port]);
    let mut client = stage.connect();
    send(&mut client, &stage.key, &["SET # 1", "FLUSHALL", "SET # 2"]);
    for _ in 0..3 {
        assert_eq!(client.reply().to_string(), "OK");
    }
    let set = |value: u8| format!("SET {} {value}", stage.key);
    assert_eq!(
        log.lines(),
        [set(1), "FLUSHALL".to_owned(), "FLUSHALL".to_owned(), set(2)]
    );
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
    // Behind a write, the read and the next write are in flight together.
    send(&mut client, &stage.key, &["INCR #", "GET #", "SET # 2"]);
    client.expect("1");
    assert_eq!(client.reply_or_close(), None);
    assert_eq!(
        log.times(&format!("GET {}", stage.key)),
        1,
        "{:#?}",
        log.lines()
    );
}

#[test]
fn a_write_that_may_have_run_is_not_repeated() {
    for write in ["SET # 1", "DEL #", "GETLEASE #"] {
        let log = Arc::new(Log::default());
        let owner = fake_node(&log, |log, request| match log.note(request) {
            1 => Answer::Hangup,
            _ => reply_text(":1"),
        });
        let stage = TestGateway::new([owner, owner]);
        let mut client = stage.connect();
        send(&mut client, &stage.key, &[write]);
        assert_eq!(client.reply_or_close(), None, "{write}");
        assert_eq!(log.lines().len(), 1, "{:#?}", log.lines());
    }
}

/// Starts a fake node that completes the handshake of one link, and then logs commands without a
/// reply. Returns its port.
///
/// A [`fake_node`] answers the messages before a request, so its silence begins whenever the
/// gateway has read those answers.
fn silent_node(log: &Arc<Log>) -> u16 {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let log = Arc::clone(log);
    thread::spawn(move || {
        let mut link = BufReader::new(listener.accept().expect("a link").0);
        while let Ok(request) = Frame::read(&mut link, &mut Vec::new()) {
            match LinkMessage::decode(args_of(&request).as_args()) {
                Some(LinkMessage::Open { .. }) => {
                    link.get_mut().write_all(b"+OK\r\n").expect("an open link")
                }
                // A reply to any other message of the link would end the silence.
                Some(_) => {}
                None => {
                    let words: Vec<String> = request.items().iter().map(Frame::text).collect();
                    log.note(words.join(" "));
                }
            }
        }
    });
    port
}

#[test]
fn a_write_is_not_sent_into_a_silent_link() {
    let log = Arc::new(Log::default());
    let silent = silent_node(&log);
    let next = fake_node(&log, |_, _| reply_text(":1"));
    let stage = TestGateway::new([silent, next]);
    let [mut first, mut second] = [stage.connect(), stage.connect()];
    send(&mut first, &stage.key, &["INCR #"]);
    assert!(log.has(&format!("INCR {}", stage.key), LIMIT));
    thread::sleep(GATEWAY_SILENCE);
    send(&mut second, &stage.key, &["INCR #"]);
    let forwarded = || {
        stage
            .node
            .hub
            .stats
            .threads()
            .map(|stats| stats.gateway_remote.get())
            .sum::<u64>()
    };
    wait_until("the gateway has taken both requests", || forwarded() == 2);
    let mut table = SlotTable::clone(&stage.table);
    migrate(&mut table, &[(stage.slot, stage.slot)], id(2));
    declare_dead(&mut table, id(1), 10);
    stage.node.follow(&Arc::new(table));
    assert_eq!(first.reply_or_close(), None);
    second.expect("1");
    assert_eq!(log.times(&format!("INCR {}", stage.key)), 1);
}

#[test]
fn a_held_watch_protects_the_transaction_at_the_next_owner() {
    let log = Arc::new(Log::default());
    let failing = fake_node(&log, |log, _| {
        log.note("failed");
        Answer::Hangup
    });
    let next = fake_node(&log, |log, request| {
        log.note(request);
        reply_text(if request == "EXEC" { "*1\r\n:1" } else { "+OK" })
    });
    let stage = TestGateway::new([failing, next]);
    let mut client = stage.connect();
    send(
        &mut client,
        &stage.key,
        &["WATCH #", "MULTI", "INCR #", "EXEC"],
    );
    assert!(log.has("failed", LIMIT));
    stage.assign_slot_to(2);
    for reply in ["OK", "OK", "QUEUED", "[1]"] {
        client.expect(reply);
    }
    assert_eq!(
        log.times(&format!("WATCH {}", stage.key)),
        1,
        "{:#?}",
        log.lines()
    );
}

/// Opens a link to the node, as the gateway of the node `from` does.
fn link_to(hub: &Hub, from: NodeId) -> TcpStream {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
    let accepted = open_link(listener.local_addr().expect("an address"), from).expect("a link");
    let links = &hub.cluster.gateway_links;
    wait_until("the node accepts links", || links.reserve().is_some());
    links.reserve().expect("a place").send(accepted);
    let (link, _) = listener.accept().expect("a connection");
    link.set_read_timeout(Some(LIMIT)).expect("an option");
    link
}

/// The gateway would report a closed link as a write with an unknown result.
#[test]
fn a_command_that_is_blocked_on_a_link_is_refused_when_the_lease_expires() {
    let (nodes, _) = crate::in_process::nodes::cluster(1);
    let hub = &nodes[0].hub;
    let mut link = link_to(&nodes[0].hub, id(1));
    link.write_all(&encode(&["BLPOP", "jobs", "0"]))
        .expect("a request");
    let waiters = || hub.clients.blocked.waiters_on_keys(|_, _| true);
    wait_until("the command is blocked", || !waiters().is_empty());
    // The node has one worker, so this reply comes after the end of the link's batch.
    nodes[0].connect(false).check("PING", "PONG");
    hub.cluster.router.end_lease();
    // The node's tasks do this when they notice the expiry.
    waiters()[0].request_retry();
    let refusal = encode_refusal(Refusal::ClusterDown);
    let mut reply = vec![0; refusal.len()];
    link.read_exact(&mut reply).expect("a reply");
    assert_eq!(reply, refusal);
}

#[test]
fn requests_behind_a_refused_one_fail_until_the_gateway_confirms() {
    let (nodes, table) = crate::in_process::nodes::cluster(2);
    let of_first = |key: &String| {
        table
            .owner(slot_of(key.as_bytes()).number())
            .map(|owner| owner.id)
            == Some(id(0))
    };
    let mut keys = (0..).map(|number| format!("k{number}")).filter(of_first);
    let key = keys.next().expect("every node owns slots");
    let other = keys.next().expect("and another");
    let slot = slot_of(key.as_bytes()).number();
    let mut without = SlotTable::clone(&table);
    migrate(&mut without, &[(slot, slot)], id(1));
    let mut link = link_to(&nodes[0].hub, id(1));
    let mut check = |request: &[u8], expected: &[u8]| {
        let mut reply = vec![0; expected.len()];
        link.write_all(request)
            .and_then(|()| link.read_exact(&mut reply))
            .expect("a reply");
        assert_eq!(reply, expected, "{}", request.escape_ascii());
    };
    let append = |key: &str| encode(&["APPEND", key, "a"]);
    let mut direct = nodes[0].connect(false);
    check(&append(&key), b":1\r\n");
    nodes[0].follow(&Arc::new(without));
    check(&append(&key), &encode_refusal(Refusal::Moved(id(1))));
    let reply = direct.line(&format!("APPEND {key} b"));
    assert!(
        matches!(&reply, Frame::Error(text) if text.starts_with("MOVED ")),
        "{reply}"
    );
    nodes[0].follow(&table);
    // The slot is back, but requests behind the refused one must not run before it.
    for _ in 0..2 {
        check(&append(&key), &encode_refusal(Refusal::SlotNotServed));
    }
    check(&append(&other), b":1\r\n");
    direct.check(&format!("APPEND {key} d"), "2");
    let mut acknowledgement = Vec::new();
    LinkMessage::AcknowledgeRefusals.encode_into(&mut acknowledgement);
    check(&acknowledgement, b"+OK\r\n");
    check(&append(&key), b":3\r\n");
}

/// Runs a transaction that pushes to a queue of the second fake node, and writes a job at the first
/// one, which answers EXEC with `answer`. Returns the reply, and the log of both nodes.
fn enqueue_job(answer: fn() -> Answer) -> (String, Vec<String>) {
    let log = Arc::new(Log::default());
    let job_port = fake_node(&log, move |log, request| {
        if request != "EXEC" {
            return reply_text("+OK");
        }
        if log.times("job") == 0 {
            log.has("queue", QUIET);
        }
        log.note("job");
        answer()
    });
    let queue_port = fake_node(&log, |log, request| {
        if request != "EXEC" {
            return reply_text("+OK");
        }
        log.note("queue");
        reply_text("*1\r\n:7")
    });
    let stage = TestGateway::new([job_port, queue_port]);
    let is_of_second = |key: &String| {
        stage
            .table
            .owner(slot_of(key.as_bytes()).number())
            .is_some_and(|owner| owner.id == id(2))
    };
    let queue = (0..)
        .map(|number| format!("q{number}"))
        .find(is_of_second)
        .expect("every node owns slots");
    let mut client = stage.connect();
    stage.configure(SHORT_HOLD);
    client.check_all(&format!(
        "MULTI => OK\nRPUSH {queue} 1 => QUEUED\nHSET {} f v => QUEUED",
        stage.key
    ));
    client.send_line("EXEC");
    (
        client
            .reply_or_close()
            .map_or("closed".to_owned(), |reply| reply.to_string()),
        log.lines(),
    )
}

#[test]
fn pushes_of_a_split_transaction_wait_until_the_other_slots_have_succeeded() {
    let (reply, log) = enqueue_job(|| reply_text("*1\r\n:1"));
    assert_eq!(reply, "[7, 1]");
    assert_eq!(log, ["job", "queue"]);

    let (reply, log) = enqueue_job(|| Answer::Hangup);
    assert_eq!(reply, "closed");
    assert_eq!(log, ["job"]);

    // No part has run, so the client may repeat the transaction.
    let (reply, log) = enqueue_job(|| Answer::Refuse(Refusal::ClusterDown));
    assert!(reply.starts_with("-CLUSTERDOWN "), "{reply}");
    assert!(log.iter().all(|line| line == "job"), "{log:?}");
}
