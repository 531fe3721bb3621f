//! Blocking commands: the order in which clients are served, and the ways in which blocking ends.

use support::client::Client;
use support::server::{Server, wait_until};

/// Waits until `count` clients are blocked.
#[track_caller]
pub fn wait_for_blocked(client: &mut Client, count: usize) {
    let wanted = format!("blocked_clients:{count}\r\n");
    wait_until(&format!("{count} clients wait"), || {
        client.line("INFO clients").text().contains(&wanted)
    });
}

/// Clients that sent these lines, in this order, and are blocked.
#[track_caller]
pub fn waiting(server: &Server, control: &mut Client, lines: &[&str]) -> Vec<Client> {
    let mut clients = Vec::new();
    for line in lines {
        let mut client = server.connect();
        client.send_line(line);
        clients.push(client);
        wait_for_blocked(control, clients.len());
    }
    clients
}

#[test]
fn clients_are_served_in_order_before_the_push_returns() {
    let server = Server::start(&[]);
    let mut control = server.connect();
    let mut clients = waiting(
        &server,
        &mut control,
        &["BLPOP a b 0", "BRPOP b a 0", "BLMOVE a out LEFT RIGHT 0"],
    );
    control.check_all(
        r#"
        RPUSH b 1                   => 1
        LLEN b                      => 0
        RPUSH a 2 3                 => 2
        LRANGE a 0 -1               => []
        LRANGE out 0 -1             => ["2"]
        "#,
    );
    clients[0].expect(r#"["b", "1"]"#);
    clients[1].expect(r#"["a", "3"]"#);
    clients[2].expect(r#""2""#);
    wait_for_blocked(&mut control, 0);
}

#[test]
fn a_transaction_completes_before_clients_are_served() {
    let server = Server::start(&[]);
    let mut control = server.connect();
    let mut clients = waiting(&server, &mut control, &["BLPOP k 0"]);
    control.check_all(
        r#"
        MULTI                       => OK
        LPUSH k 1                   => QUEUED
        DEL k                       => QUEUED
        EXEC                        => [1, 1]
        MULTI                       => OK
        SET k v                     => QUEUED
        DEL k                       => QUEUED
        LPUSH k 2                   => QUEUED
        LPUSH k 3                   => QUEUED
        BLPOP none 0                => QUEUED
        EXEC                        => [OK, 1, 1, 2, nil]
        LRANGE k 0 -1               => ["2"]
        "#,
    );
    clients[0].expect(r#"["k", "3"]"#);
}

#[test]
fn a_key_of_another_type_serves_no_client() {
    let server = Server::start(&[]);
    let mut control = server.connect();
    let mut clients = waiting(&server, &mut control, &["BLPOP k 0", "BZPOPMIN k 0"]);
    control.check_all(
        r#"
        ZADD k 1 m                  => 1
        EXISTS k                    => 0
        SET k v                     => OK
        DEL k                       => 1
        ZADD k 1 m                  => 1
        DEL k                       => 1
        RPUSH k e                   => 1
        EXISTS k                    => 0
        "#,
    );
    clients[1].expect(r#"["k", "m", "1"]"#);
    clients[0].expect(r#"["k", "e"]"#);
}

#[test]
fn chained_moves_complete_at_once() {
    let server = Server::start(&[]);
    let mut control = server.connect();
    let lines = [
        "BLMOVE a b LEFT LEFT 0",
        "BLMOVE b c LEFT LEFT 0",
        "BLPOP c 0",
    ];
    let mut clients = waiting(&server, &mut control, &lines);
    control.check_all(
        r#"
        RPUSH a x                   => 1
        EXISTS a b c                => 0
        "#,
    );
    clients[0].expect(r#""x""#);
    clients[1].expect(r#""x""#);
    clients[2].expect(r#"["c", "x"]"#);
}

#[test]
fn blocking_ends_on_timeout_unblock_and_disconnect() {
    let server = Server::start(&[]);
    let mut control = server.connect();
    control.check_all(
        r#"
        BLPOP k 0.01                => nil
        BLMOVE k l LEFT LEFT 0.01   => nil
        BLPOP k -1                  => -ERR timeout is negative
        BLPOP k x                   => -ERR timeout is not a float or out of range
        CLIENT UNBLOCK 100          => 0
        "#,
    );
    let mut clients = waiting(
        &server,
        &mut control,
        &["BLPOP k 0", "BLPOP k 0", "BLPOP k 100"],
    );
    let mut ids = Vec::new();
    for line in control
        .line("CLIENT LIST")
        .text()
        .lines()
        .filter(|line| line.contains("flags=b"))
    {
        ids.extend(
            line.split(' ')
                .find_map(|word| word.strip_prefix("id="))
                .map(str::to_owned),
        );
    }
    assert_eq!(ids.len(), 3);
    control.check_all(&format!(
        "CLIENT UNBLOCK {} => 1\nCLIENT UNBLOCK {} ERROR => 1",
        ids[0], ids[1]
    ));
    clients[0].expect("nil");
    clients[1].expect("-UNBLOCKED client unblocked via CLIENT UNBLOCK");
    wait_for_blocked(&mut control, 1);
    // The remaining clients are served again, and the disconnected one takes no element.
    drop(clients.pop());
    wait_for_blocked(&mut control, 0);
    control.check_all(
        r#"
        RPUSH k 1                   => 1
        LLEN k                      => 1
        "#,
    );
    clients[0].check_all("LPOP k => \"1\"");
}

#[test]
fn later_commands_of_a_pipeline_wait() {
    let server = Server::start(&[]);
    let mut control = server.connect();
    let mut client = server.connect();
    for line in ["PING", "BLPOP k 0", "LLEN k", "ECHO end"] {
        client.send_line(line);
    }
    client.expect("PONG");
    wait_for_blocked(&mut control, 1);
    control.check_all("RPUSH k 1 2 => 2");
    client.expect(r#"["k", "1"]"#);
    client.expect("1");
    client.expect("\"end\"");
}

#[test]
fn monitors_see_a_blocking_command_once() {
    let server = Server::start(&[]);
    let mut control = server.connect();
    let mut monitor = server.connect();
    monitor.check("MONITOR", "OK");
    let mut clients = waiting(&server, &mut control, &["BLPOP k 0"]);
    control.check("RPUSH k e", "1");
    clients[0].expect(r#"["k", "e"]"#);
    control.check("ECHO end", "\"end\"");
    let mut shown = Vec::new();
    while !shown
        .last()
        .is_some_and(|line: &String| line.contains("\"end\""))
    {
        let line = monitor.reply().text();
        if ["BLPOP", "RPUSH", "end"]
            .iter()
            .any(|word| line.contains(word))
        {
            shown.push(line);
        }
    }
    let places: Vec<bool> = shown.iter().map(|line| line.contains("BLPOP")).collect();
    assert_eq!(places, [true, false, false], "{shown:?}");
}

#[test]
fn a_blocked_command_that_loses_its_permission_counts_as_rejected() {
    let server = Server::start(&[]);
    let mut admin = server.connect();
    let mut blocked = server.connect();
    admin.check("ACL SETUSER ann on nopass ~* +@all", "OK");
    blocked.check("AUTH ann any", "OK");
    blocked.send_line("BLPOP list 0");
    wait_until("the client is blocked", || {
        admin
            .line("INFO clients")
            .text()
            .contains("blocked_clients:1")
    });
    admin.check_all("ACL SETUSER ann resetkeys => OK\nRPUSH list a => 1");
    assert!(blocked.reply().to_string().starts_with("-NOPERM"));
    let stats = admin.line("INFO commandstats").text();
    let line = stats
        .lines()
        .find(|line| line.starts_with("cmdstat_blpop:"));
    assert!(
        line.is_some_and(|line| line.contains("rejected_calls=1,")),
        "{stats}"
    );
}
