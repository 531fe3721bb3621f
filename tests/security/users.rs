//! ACL users on one server and in a cluster.

use std::fs;

use larder::base::rng::Rng;
use larder::command::core::wait::{Progress, Proposal};
use larder::command::families;
use larder::config::Config;
use larder::hub::cluster::AdminOutcome;
use support::client::Client;
use support::embedded::EmbeddedServer;
use support::files::write;
use support::program::larder_path;
use support::server::{Server, wait_until};

use crate::security::refused_start;

/// A server with the user `ann`, a client of the default user, and one of `ann`.
fn with_ann(rules: &str) -> (Server, Client, Client) {
    let server = Server::start(&[]);
    let mut admin = server.connect();
    let mut ann = server.connect();
    admin.check(&format!("ACL SETUSER ann on >pw {rules}"), "OK");
    ann.check("AUTH ann pw", "OK");
    (server, admin, ann)
}

/// Files and the slot table keep a user as one line, and a user whose line is invalid cannot log
/// in.
#[test]
fn a_user_cannot_grow_beyond_the_rules_of_one_line() {
    let patterns = |sign: &str, count: usize| -> String {
        (0..count)
            .map(|number| format!(" {sign}{number}"))
            .collect()
    };
    let (_server, mut admin, mut ann) = with_ann(&format!("+@all{}", patterns("~", 3000)));
    let before = admin.line("ACL GETUSER ann");
    for rules in [
        patterns("&", 1200),
        patterns(">", 1200),
        format!(" (+get{})", patterns("~", 1200)),
    ] {
        admin.check(
            &format!("ACL SETUSER ann{rules}"),
            "-ERR The user has too many rules",
        );
    }
    assert_eq!(admin.line("ACL GETUSER ann"), before);
    ann.check("GET 2999", "nil");
}

#[test]
fn commands_keys_and_channels_need_permissions() {
    let (_server, mut admin, mut ann) = with_ann(
        "+@all -@dangerous +sort -select +select|0 ~own:* %R~shared:* &news.* (+set +hgetex %W~log:*)",
    );
    ann.check_all(
        r#"
        ACL WHOAMI               => "ann"
        SET own:1 a              => OK
        GET shared:1             => nil
        SET shared:1 a           => -NOPERM No permissions to access a key
        SET log:1 a              => OK
        SET log:1 a GET          => -NOPERM No permissions to access a key
        HGETEX log:2 FIELDS 1 f  => -NOPERM No permissions to access a key
        MGET own:1 other         => -NOPERM No permissions to access a key
        COPY shared:1 own:2      => 0
        SORT own:3 GET other:*   => -ERR GET option of SORT denied due to insufficient ACL permissions.
        SORT own:3 STORE other   => -NOPERM No permissions to access a key
        SORT own:3               => []
        SELECT 0                 => OK
        SELECT 1                 => -NOPERM User ann has no permissions to run the 'select' command
        CONFIG GET port          => -NOPERM User ann has no permissions to run the 'config|get' command
        PUBLISH news.1 a         => 0
        PUBLISH other a          => -NOPERM No permissions to access a channel
        PSUBSCRIBE news.1*       => -NOPERM No permissions to access a channel
        AUTH ann wrong           => -WRONGPASS invalid username-password pair or user is disabled.
        EVAL "return redis.acl_check_cmd('get', 'other')" 0  => nil
        EVAL "return redis.pcall('get', 'other')" 0          => -ERR ACL failure in script: No permissions to access a key
        "#,
    );
    let log = admin.line("ACL LOG 2").to_string();
    assert!(
        ["\"lua\"", "\"other\"", "\"auth\"", "user=ann"]
            .iter()
            .all(|part| log.contains(part)),
        "{log}"
    );
    assert_eq!(
        admin.line("ACL DRYRUN ann GET other").text(),
        "User ann has no permissions to access the 'other' key"
    );
    admin.check_all("ACL LOG RESET => OK\nACL LOG => []\nACL DRYRUN ann GET own:1 => OK");
    assert_eq!(admin.line("ACL GENPASS 10").text().len(), 3);
}

#[test]
fn a_change_reaches_connections_transactions_waits_and_subscriptions() {
    let (server, mut admin, mut ann) = with_ann("+@all ~* &a");
    let [mut waiter, mut subscriber] = [(); 2].map(|()| server.connect());
    waiter.check("AUTH ann pw", "OK");
    waiter.send_line("BLPOP list 0");
    subscriber.check("AUTH ann pw", "OK");
    subscriber.line("SUBSCRIBE a");
    ann.check_all("MULTI => OK\nSET key 1 => QUEUED");
    wait_until("the client waits", || {
        admin
            .line("INFO clients")
            .text()
            .contains("blocked_clients:1")
    });
    admin.check_all(
        "ACL SETUSER ann resetkeys &b => OK\nRPUSH list a => 1\nLLEN list => 1\nPUBLISH a 1 => 1",
    );
    waiter.expect("-NOPERM No permissions to access a key");
    assert!(
        ann.line("EXEC")
            .to_string()
            .contains("NOPERM ACLs rules changed")
    );
    subscriber.reply();
    admin.check_all("EXISTS key => 0\nACL SETUSER ann resetchannels => OK");
    assert!(subscriber.is_closed_by_server());
    admin.check_all(
        "ACL DELUSER ann unknown => 1\nACL DELUSER default => -ERR The 'default' user cannot be removed",
    );
    assert!(ann.is_closed_by_server());
}

#[test]
fn a_monitor_ends_with_its_permission() {
    let (_server, mut admin, mut ann) = with_ann("+@all");
    ann.check("MONITOR", "OK");
    admin.check_all("ACL SETUSER ann -get => OK\nECHO seen => \"seen\"");
    assert!(ann.reply().text().contains("seen"));
    admin.check("ACL SETUSER ann -monitor", "OK");
    assert!(ann.is_closed_by_server());
}

#[test]
fn broadcast_tracking_names_only_readable_keys() {
    let (_server, mut admin, ann) = with_ann("+@all ~cart:* %W~log:* (%R~shared:*)");
    let mut ann = ann.hello3();
    ann.check("CLIENT TRACKING ON BCAST", "OK");
    admin.check_all("SET session:1 a => OK\nMSET log:1 a cart:1 a shared:1 a => OK");
    assert_eq!(
        ann.receive().items()[1].to_string(),
        r#"["cart:1", "shared:1"]"#
    );
    // Its cache would miss the later changes of these keys.
    admin.check("ACL SETUSER ann clearselectors", "OK");
    assert!(ann.is_closed_by_server());
}

#[test]
fn scripts_cannot_administer_the_cluster() {
    let server = Server::start(&[]);
    for words in [
        "'set-replicas', '0'",
        "'drain'",
        "'undrain'",
        "'recover', 'force'",
    ] {
        let reply = server.connect().cmd(&[
            "EVAL",
            &format!("return redis.call('cluster', {words})"),
            "0",
        ]);
        assert!(
            reply.to_string().contains("not allowed from script"),
            "{reply}"
        );
    }
}

/// Redis decides each request in the same way, for users with random rules.
#[test]
fn random_rules_mean_what_they_mean_in_redis() {
    const RULES: &str = "+@all -@all +@read +@write -@string -@dangerous +get -set +config -config|get +client|list +@pubsub \
                         +select|1 ~* ~a* %R~b* %W~b* %W~c %R~* resetkeys &x* &* resetchannels clearselectors (+@write,~c) (+@all,%R~*,&y)";
    const REQUESTS: &str = "GET,a GET,b SET,b,1 SET,b,1,GET SET,c,1 MSET,a,1,c,1 RENAME,a,b LPUSH,c,1 LPOP,b EXISTS,c \
                            ZUNIONSTORE,c,2,a,b EVAL,x,1,b SORT,a,STORE,c XREAD,STREAMS,b,0 BITFIELD,b,GET,u8,0 FLUSHALL \
                            CONFIG,GET,a CONFIG,SET,a,b CLIENT,LIST SELECT,1 SELECT,2 PUBLISH,x1,m PUBLISH,y,m \
                            SUBSCRIBE,x1,y PSUBSCRIBE,x* PSUBSCRIBE,x1* SPUBLISH,y,m";
    let Some(redis) = Server::start_redis(&[]) else {
        return;
    };
    let server = Server::start(&[]);
    let mut clients = [server.connect(), redis.connect()];
    let mut rng = Rng::seeded(21);
    let rules: Vec<String> = RULES
        .split_whitespace()
        .map(|rule| rule.replace(',', " "))
        .collect();
    for _ in 0..300 {
        let chosen: Vec<&str> = (0..6)
            .map(|_| rules[rng.below(rules.len() as u64) as usize].as_str())
            .collect();
        let create = format!("ACL SETUSER ann reset {}", chosen.join(" "));
        let requests = REQUESTS
            .split_whitespace()
            .map(|request| format!("ACL DRYRUN ann {}", request.replace(',', " ")));
        for line in ["ACL SETUSER ann reset".to_owned(), create.clone()]
            .into_iter()
            .chain(requests)
        {
            let [ours, theirs] = clients
                .each_mut()
                .map(|client| client.line(&line).to_string());
            assert_eq!(
                ours == "OK",
                theirs == "OK",
                "{create}\n{line}\n{ours}\n{theirs}"
            );
        }
    }
}

#[test]
fn a_failed_config_set_keeps_the_password() {
    let server = Server::start(&[]);
    let mut admin = server.connect();
    admin.check("ACL SETUSER default >pw", "OK");
    assert!(
        admin
            .line("CONFIG SET requirepass other maxclients 4000000000")
            .is_error()
    );
    server
        .connect()
        .check_all("PING => -NOAUTH Authentication required.\nAUTH pw => OK");
}

#[test]
fn a_file_is_loaded_whole_or_not_at_all() {
    let dir = tempfile::tempdir().expect("a folder");
    let path = write(
        dir.path(),
        "users",
        "# Applications\nuser ann on >pw ~* +get\nuser bob on +nosuch\n",
    );
    assert!(
        refused_start(&["--aclfile", &path])
            .contains("users:3: Error in ACL SETUSER modifier '+nosuch'")
    );
    write(dir.path(), "users", "user ann on >pw ~* +get\n");
    let server = Server::start(&["--aclfile", &path, "--requirepass", "root"]);
    let mut admin = server.connect();
    admin.check_all("AUTH root => OK\nACL SETUSER bob on >pw (+get ~b) => OK\nACL SAVE => OK");
    let listed = admin.line("ACL LIST");
    let saved = fs::read_to_string(&path).expect("a file");
    assert!(
        saved.contains("(~b resetchannels -@all +get)") && !saved.contains(">pw"),
        "{saved}"
    );
    admin.check_all("ACL DELUSER bob => 1\nACL LOAD => OK");
    write(dir.path(), "users", "user eve on nopass\nnonsense\n");
    assert!(admin.line("ACL LOAD").to_string().contains("users:2: "));
    assert_eq!(admin.line("ACL LIST"), listed);
    write(dir.path(), "users", "user eve on nopass\n");
    server.signal("HUP");
    wait_until("the file is reloaded", || {
        admin.line("ACL USERS").to_string() == r#"["default", "eve"]"#
    });
    server
        .connect()
        .check("PING", "-NOAUTH Authentication required.");
}

#[test]
fn a_client_that_revokes_its_own_feed_is_disconnected_after_the_reply() {
    for (feed, rule) in [
        ("SUBSCRIBE news", "resetchannels"),
        ("CLIENT TRACKING ON BCAST", "resetkeys"),
    ] {
        let (_server, _, ann) = with_ann("+@all ~* &news");
        let mut ann = ann.hello3();
        ann.send_line(feed);
        assert!(!ann.receive().is_error());
        ann.check("ACL SETUSER ann &more", "OK");
        ann.send_raw(format!("ACL SETUSER ann {rule}\r\nPING\r\n").as_bytes());
        ann.expect("OK");
        assert!(ann.try_receive().is_err(), "{feed}");
    }
}

#[test]
fn the_advice_for_rules_by_database_keeps_a_user_in_one() {
    let (_server, mut admin, mut ann) = with_ann("+@all ~*");
    let error = admin.line("ACL SETUSER ann db=0").to_string();
    let advice: Vec<&str> = error
        .split(' ')
        .skip(1)
        .filter(|word| word.starts_with('-'))
        .collect();
    admin.check(&format!("ACL SETUSER ann {}", advice.join(" ")), "OK");
    ann.check("SET k v", "OK");
    for line in [
        "SELECT 1",
        "COPY k k DB 1 REPLACE",
        "MOVE k 1",
        "SWAPDB 0 1",
        "FLUSHALL",
        "MONITOR",
        "SYNC",
    ] {
        assert!(ann.line(line).to_string().starts_with("-NOPERM"), "{line}");
    }
}

#[test]
fn a_pending_proposal_exempts_only_its_command_and_ends_with_an_error() {
    let mut server = EmbeddedServer::new(Config::default());
    server.line("ACL SETUSER ann on >pw +acl|whoami");
    server.line("AUTH ann pw");
    let command = families::table()
        .find_full(b"acl|setuser")
        .expect("a command")
        .id;
    for (line, reply) in [("GET k", "-NOPERM"), ("ACL SETUSER ann invalid", "-ERR")] {
        let outcome = AdminOutcome(tokio::sync::oneshot::channel().1);
        server.session.waiting_mut().progress = Some(Progress::Proposal(Box::new(Proposal {
            outcome,
            entries: 1,
            command,
        })));
        assert!(server.line(line).to_string().starts_with(reply), "{line}");
        assert!(
            server
                .line("ACL SETUSER ann +@all")
                .to_string()
                .starts_with("-NOPERM"),
            "after {line}"
        );
    }
}

#[test]
fn the_audit_log_names_client_and_user_but_no_secret() {
    let (server, mut admin, mut ann) = with_ann("+@all");
    admin.check_all("CONFIG SET audit-log yes => OK\nACL SETUSER bob >hush-1 => OK");
    ann.check_all(
        "CONFIG SET masterauth hush-2 => OK\nEVAL \"return redis.call('flushall')\" 0 => OK",
    );
    assert!(server.connect().line("AUTH \"eve\\n\" hush-3").is_error());
    let parts = [
        "ran ACL SETUSER bob (redacted)",
        "ran flushall",
        "user=ann",
        "connected",
        "the user eve\\n",
    ];
    wait_until("the log has all events", || {
        parts.iter().all(|part| server.output().contains(part))
    });
    assert!(!server.output().contains("hush") && server.output().contains("client=127.0.0.1:"));
}

#[test]
fn the_audit_log_cannot_be_silenced_unnoticed() {
    let server = Server::start(&["--audit-log", "yes"]);
    let mut client = server.connect();
    let logged = [
        "CONFIG SET loglevel nothing",
        "FLUSHALL",
        "SCRIPT FLUSH",
        "FUNCTION FLUSH",
        "ACL SETUSER eve on nopass ~* +@all",
    ];
    for line in &logged {
        client.check(line, "OK");
    }
    for line in ["ACL SETUSER eve on hush-1", "CONFIG SET requirepas hush-2"] {
        assert!(client.line(line).is_error());
    }
    let rules = format!("{}~{} +get", "~a ".repeat(40), "k".repeat(200));
    let library = "#!lua name=audited\\nredis.register_function('f', function() end)";
    let changes = [
        format!("ACL SETUSER bob {rules}"),
        format!("FUNCTION LOAD \"{library}\""),
    ];
    // One pipeline exhausts every rate limit before each change.
    let flood = "CONFIG RESETSTAT\r\nSCRIPT FLUSH\r\n".repeat(150);
    for change in &changes {
        client.send_raw(format!("{flood}{change}\r\n").as_bytes());
        assert!((0..=300).all(|_| !client.reply().is_error()));
    }
    client.check("CONFIG SET audit-log no", "OK");
    wait_until("the end is logged", || {
        server.output().contains("ran CONFIG SET audit-log no")
    });
    let output = server.output();
    assert!(
        logged
            .iter()
            .all(|line| output.contains(&format!("ran {line}"))),
        "{output}"
    );
    assert!(
        output.contains(&changes[0]) && output.contains("ran FUNCTION LOAD #!lua name=audited"),
        "{output}"
    );
    assert!(
        output.contains("failed to run CONFIG SET") && !output.contains("hush"),
        "{output}"
    );
}

#[test]
fn the_configuration_defines_users() {
    let flags =
        "--acl-pubsub-default allchannels --user ann on >hush +@all ~a* --user bob on nopass +ping";
    let server = Server::start(&flags.split(' ').collect::<Vec<_>>());
    let mut client = server.connect();
    client.check_all(
        r#"ACL USERS => ["ann", "bob", "default"]
        CONFIG GET user => ["user", "(hidden)"]
        AUTH ann hush => OK
        PUBLISH any 1 => 0
        GET b => -NOPERM No permissions to access a key"#,
    );
    let dir = tempfile::tempdir().expect("a folder");
    let old = write(
        dir.path(),
        "redis.conf",
        "user ann on nopass\nuser bob +nonsense\n",
    );
    let mut convert = std::process::Command::new(larder_path());
    let converted = support::tool::run(convert.args(["--import-config", &old]), b"").stdout;
    let new = write(dir.path(), "larder.toml", &converted);
    assert!(
        refused_start(&["--config", &new])
            .contains("user: line 2: Error in ACL SETUSER modifier '+nonsense'")
    );
    assert!(refused_start(&["--config", &new, "--aclfile", &new]).contains("cannot be combined"));
}

#[test]
fn the_files_that_redis_and_valkey_save_are_loaded() {
    for start in [Server::start_redis, Server::start_valkey] {
        let dir = tempfile::tempdir().expect("a folder");
        let path = write(dir.path(), "users.acl", "");
        let Some(other) = start(&["--aclfile", &path]) else {
            return;
        };
        let mut client = other.connect();
        let commands = client
            .line("COMMAND LIST")
            .items()
            .iter()
            .map(|name| name.text())
            .collect::<Vec<_>>();
        let categories = client
            .line("ACL CAT")
            .items()
            .iter()
            .map(|name| format!("@{}", name.text()))
            .collect();
        // Each name gets a user of its own, because a later rule may replace an earlier one in the
        // saved text.
        for (number, name) in [commands, categories].concat().iter().enumerate() {
            client.check(&format!("ACL SETUSER user-{number} on +{name}"), "OK");
        }
        client.check_all(
            "ACL SETUSER app on >secret ~* +@all -failover -flushall => OK\nACL SAVE => OK",
        );

        let server = Server::start(&["--aclfile", &path]);
        let mut client = server.connect();
        assert!(
            client
                .line("ACL SETUSER app -flushal")
                .to_string()
                .contains("Unknown command")
        );
        assert!(
            client
                .line("ACL SETUSER app db=1")
                .to_string()
                .contains("no rules for databases")
        );
        client.check_all("AUTH app secret => OK\nSET key value => OK");
        assert!(client.line("FLUSHALL").to_string().starts_with("-NOPERM"));
    }
}
