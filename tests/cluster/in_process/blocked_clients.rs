//! A slot with 100,000 blocked clients migrates. The clients are sessions without sockets, because
//! few systems give a process that many file descriptors. `e2e/slot_loss_notices.rs` tests the
//! notices on real connections.

use std::sync::Arc;
use std::time::{Duration, Instant};

use larder::base::clock::{BootTime, UnixTime};
use larder::base::slot::slot_of;
use larder::cluster_node::slots::client_notices;
use larder::cluster_node::slots::ownership::SlotOwnership;
use larder::cluster_node::slots::pause::Pause;
use larder::cluster_rules::id::{ClusterId, NodeProcess};
use larder::cluster_rules::slot_set::SlotSet;
use larder::cluster_rules::slot_table::TableChange;
use larder::command::core::context::WorkerLocal;
use larder::command::core::session::Session;
use larder::command::dispatch::blocking::leave_queues;
use larder::command::dispatch::execute::{CommandOutcome, execute};
use larder::hub::clients::NewClient;
use larder::hub::clients::blocked::{UnblockReason, WaitState, Waiter};
use larder::resp::args::OwnedArgs;
use larder::resp::reply::{Proto, Reply};

use crate::in_process::migration_target::hub;
use crate::in_process::nodes::{bootstrapped_table, commit, member, migrate};

const CLIENTS: usize = 100_000;
/// Time limit for all notices, in virtual time.
const NOTICES_MAX: Duration = Duration::from_secs(5);

fn blpop(worker: &mut WorkerLocal, session: &mut Session) -> (CommandOutcome, String) {
    let mut reply = Reply::new(Proto::Resp2);
    let mut text = Vec::new();
    let request = OwnedArgs::from_slices(&["BLPOP", "queue", "0"].map(str::as_bytes));
    worker.refresh_now();
    let outcome = execute(worker, session, &mut reply, request.as_args());
    reply.take_into(&mut text);
    (outcome, String::from_utf8_lossy(&text).into_owned())
}

fn block_client(worker: &mut WorkerLocal) -> Arc<Waiter> {
    let peer = String::new();
    let local = String::new();
    let new = NewClient {
        peer,
        local,
        unix: false,
        worker: 0,
        descriptor: -1,
        now: UnixTime::ZERO,
    };
    let client = worker
        .hub
        .clients
        .register(new, CLIENTS)
        .expect("the limit allows the client");
    let mut session = Session::new(client, true);
    assert_eq!(
        blpop(worker, &mut session),
        (CommandOutcome::Blocked, String::new())
    );
    let waiter = worker
        .state
        .pending_wait
        .take()
        .and_then(|wait| wait.waiter)
        .expect("the client waits");
    assert!(waiter.park(Box::new(session)).is_ok());
    waiter
}

#[tokio::test(start_paused = true)]
async fn blocked_clients_are_redirected_after_the_pause_of_their_slot() {
    let hub = hub();
    let source = member(0, 7000);
    let target = member(1, 7001);
    let ownership = SlotOwnership::new(
        Arc::clone(&hub),
        NodeProcess {
            id: source.id,
            incarnation: 1,
        },
        ClusterId::default(),
    );
    let mut table = bootstrapped_table(vec![source.clone()]);
    let slot = slot_of(b"queue").number();
    commit(&mut table, &TableChange::Join(target.clone()));
    ownership.install(Arc::new(table.clone()));
    migrate(&mut table, &[(slot, slot)], target.id);
    hub.cluster
        .router
        .extend_lease(BootTime::from_nanos(u64::MAX - 1));
    let mut worker = WorkerLocal::new(Arc::clone(&hub), 0);
    let waiters: Vec<Arc<Waiter>> = (0..CLIENTS).map(|_| block_client(&mut worker)).collect();

    let slots = SlotSet::from_ranges(&[(slot, slot)]);
    let began = Instant::now();
    let pause = Pause::begin(&ownership, &slots).expect("the node serves the slot");
    ownership.install(Arc::new(table));
    drop(pause);
    println!(
        "measured: the source's work in the pause took {:.1?}",
        began.elapsed()
    );
    let is_waiting = |waiter: &Arc<Waiter>| matches!(*waiter.lock_state(), WaitState::Waiting(_));
    assert!(
        waiters.iter().all(is_waiting),
        "the pause must not include work for each blocked client"
    );

    let notices = client_notices::run(Arc::clone(&hub), Arc::clone(ownership.loss_notifier()));
    tokio::time::timeout(NOTICES_MAX, notices)
        .await
        .expect_err("the task never ends");
    for waiter in &waiters {
        let Some(WaitState::Unblocked(session, UnblockReason::Retry)) = waiter.take_result() else {
            panic!("client {} was not asked to retry", waiter.ticket)
        };
        leave_queues(&hub, waiter);
        let (_, reply) = blpop(
            &mut worker,
            &mut session.downcast().expect("the parked session"),
        );
        assert_eq!(reply, format!("-MOVED {slot} 127.0.0.1:7001\r\n"));
    }
    assert!(!hub.clients.blocked.any());
}
