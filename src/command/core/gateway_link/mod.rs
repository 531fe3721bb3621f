//! The protocol on a link from a node's gateway: requests and replies in RESP, and control
//! information that no client can write.
//!
//! - A [`LinkMessage`] is a request whose name is no command. The gateway forwards only commands,
//!   and scripts can call only commands. Connections other than links treat it as an unknown
//!   command.
//! - A [`Refusal`] is a reply of the RESP3 type "blob error", which no command and no script
//!   produces. An ordinary error is data, whatever its text.
//! - A [provisional](PROVISIONAL) reply is wrapped in a push message, with which no command and no
//!   script replies. So is one that has the [age of a write](reservation::write_age).

pub mod reservation;

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::core::gateway_link::reservation::{ActiveReservation, ReservationStage, ReserveRequest};
use crate::core::replicated_writes::ReplicatedWrites;
use larder_base::slot::Slot;
use larder_cluster_rules::id::NodeId;
use larder_cluster_rules::slot_set::SlotSet;
use larder_hub::Hub;
use larder_hub::clients::Client;
use larder_hub::cluster::fencing::Fence;
use larder_hub::cluster::reservations::SlotReservation;
use larder_resp::args::{Args, OwnedArgs};
use larder_resp::error::Error;
use larder_resp::reply::Reply;

/// First word of a [`LinkMessage`].
const MESSAGE_NAME: &[u8] = b"@link";
/// First byte of a [`Refusal`].
const REFUSAL_TYPE: u8 = b'!';

/// First element of the push message with which a feed learns that a script has read a key. The
/// id of the gateway's client, the database and the key follow.
pub const SCRIPT_READ: &[u8] = b"read";

/// Start of the reply to a read whose client should wait for a fill. The ordinary reply follows,
/// and holds if the gateway does not wait.
pub const PROVISIONAL: &[u8] = b">1\r\n";

/// The reply to a blocked command whose elements are in a [`ReservedElements`].
pub const RESERVED: &[u8] = b">0\r\n";

/// The error in place of a reply that is too large, where the connection must stay open.
pub const REPLY_TOO_LARGE: Error =
    Error::Fixed("ERR the command has run, but its reply exceeds maxmemory-clients");

/// A client of the gateway, as fill leases need to know it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkClient {
    /// Its id at the gateway's node.
    pub id: u64,
    /// The request has had a provisional reply.
    pub is_repeating: bool,
}

/// Readings of two nodes' clocks, in Unix ms, for a value that the gateway copies from one to the
/// other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReadings {
    pub destination_ms: u64,
    /// Read after `destination_ms`.
    pub source_ms: u64,
}

impl ClockReadings {
    /// The time by which the destination's clock, which now shows `now_ms`, is ahead (R10). It
    /// includes the transmission time. It is 0 if the readings show no difference, so that equal
    /// clocks keep all times exactly.
    pub(crate) fn offset_ms(self, now_ms: u64) -> i64 {
        if (self.destination_ms..=now_ms).contains(&self.source_ms) {
            return 0;
        }
        now_ms
            .cast_signed()
            .saturating_sub(self.source_ms.cast_signed())
    }
}

/// Control information from the gateway. The reply is OK, except for `Take` and `Reserve`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkMessage<'a> {
    /// Many clients share the link, so no request may block it.
    Share,
    /// The gateway has read the refusals so far, so requests of their slots may run again.
    AcknowledgeRefusals,
    /// Names the client of the next scripts and commands for the whole node, and the user of the
    /// next fill leases.
    Caller {
        user: &'a str,
        /// As in CLIENT LIST.
        address: &'a str,
        /// The user lacks some permissions, so the commands of its scripts must be checked.
        is_restricted: bool,
    },
    /// The `client` of the next request caches its keys. The connection `feed` receives their
    /// invalidations. On a link to the gateway's own node, the two ids are the same.
    TrackFor {
        feed: u64,
        client: u64,
    },
    /// Limits the next command that [covers slots](crate::core::cover) to these ranges; `None` ends
    /// that.
    Cover(Option<&'a str>),
    /// Names the client of the next requests, which may get provisional replies.
    Client(LinkClient),
    /// Until `Leave`, the times in a RESTORE are those of another node.
    Clocks(ClockReadings),
    /// The first message: names the gateway's node. Its reply shows that a worker serves the link.
    Open {
        node: NodeId,
    },
    /// Asks for the reply of the link's [`ReservedElements`].
    Take,
    /// Reserves slots for this link. The reply is 1, or 0 if the request lacks the patience.
    #[serde(borrow)]
    Reserve(ReserveRequest<'a>),
    /// The requests until `Leave` belong to this reservation.
    Enter {
        id: u64,
        stage: ReservationStage,
        writes: bool,
    },
    Leave,
    /// Ends a reservation, if the link has it.
    Release(u64),
}

impl<'a> LinkMessage<'a> {
    /// Appends the message as a request.
    pub fn encode_into(&self, bytes: &mut Vec<u8>) {
        // Encoding simple fields into memory cannot fail.
        let fields = postcard::to_vec(self).unwrap_or_default();
        OwnedArgs::from_slices(&[MESSAGE_NAME, &fields])
            .as_args()
            .encode_into(bytes);
    }

    /// Reads a request of a link; `None` for a command.
    #[inline]
    pub fn decode(args: Args<'a>) -> Option<Self> {
        if args.get(0)? != MESSAGE_NAME {
            return None;
        }
        postcard::from_bytes(args.get(1)?).ok()
    }
}

/// The reason why a node has not executed a request of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    /// This other node owns the slot.
    Moved(NodeId),
    ClusterDown,
    SlotNotServed,
    /// A script or a reservation holds the slot. The request may wait for its end, but not on a
    /// shared link.
    SlotBusy,
    /// The node lacks the script of an EVALSHA.
    NoScript,
}

impl Refusal {
    /// The refusal that an error stands for. Only its variant counts, because scripts choose texts.
    pub fn of(hub: &Hub, error: &Error) -> Option<Self> {
        Some(match error {
            Error::Moved { slot, .. } => {
                let view = hub.cluster.router.view();
                view.table
                    .owner(*slot)
                    .map_or(Self::SlotNotServed, |owner| Self::Moved(owner.id))
            }
            Error::ClusterDown => Self::ClusterDown,
            Error::SlotNotServed | Error::DatabaseNotPlaced => Self::SlotNotServed,
            Error::SlotBusy => Self::SlotBusy,
            Error::NoScript => Self::NoScript,
            _ => return None,
        })
    }

    /// The reply for a client whose request is not sent again.
    pub fn client_reply(self) -> Vec<u8> {
        let error = match self {
            Self::Moved(_) | Self::SlotNotServed => Error::SlotNotServed,
            Self::ClusterDown => Error::ClusterDown,
            Self::SlotBusy => Error::SlotBusy,
            Self::NoScript => Error::NoScript,
        };
        format!("-{error}\r\n").into_bytes()
    }

    /// Writes the refusal as a reply.
    pub fn write(self, reply: &mut Reply) {
        // Encoding simple fields into memory cannot fail.
        let fields = postcard::to_vec(&self).unwrap_or_default();
        reply.raw(&[REFUSAL_TYPE]);
        reply.raw(format!("{}\r\n", fields.len()).as_bytes());
        reply.raw(&fields);
        reply.raw(b"\r\n");
    }

    /// Reads a complete reply of a link; `None` for an ordinary one.
    #[inline]
    pub fn decode(reply: &[u8]) -> Option<Self> {
        if reply.first() != Some(&REFUSAL_TYPE) {
            return None;
        }
        let fields = &reply[memchr::memchr(b'\n', reply)? + 1..];
        // An unknown reason must not reach a client.
        Some(postcard::from_bytes(fields).unwrap_or(Self::SlotNotServed))
    }
}

/// Elements that a blocked command of a link has popped, and that its gateway has not taken yet.
#[derive(Debug)]
pub struct ReservedElements {
    pub reply: Vec<u8>,
    /// The request that puts them back, and its slot.
    pub undo: Vec<u8>,
    pub slot: Slot,
    /// That of this node. After its death, the next owner may still have the elements.
    pub fence: Fence,
}

/// A client of another node's gateway that caches keys.
#[derive(Debug)]
pub struct RemoteReader {
    pub feed: Arc<Client>,
    /// Its id at the gateway's node.
    pub client: u64,
}

/// State of a link at the node that executes its requests. The gateway has checked their
/// permissions, except for the commands within scripts.
///
/// The gateway pipelines requests. After a refusal, later requests of the same slot are refused
/// too, so that none overtakes the first. That ends when the gateway acknowledges the refusals.
#[derive(Debug, Default)]
pub struct LinkSession {
    refused_slots: Option<Box<SlotSet>>,
    /// A script or a reservation was the reason for a refusal.
    is_busy: bool,
    /// See [`LinkMessage::Share`].
    pub is_shared: bool,
    /// The user whose permissions restrict the next scripts and HOTKEYS; `None` for all
    /// permissions.
    pub script_user: Option<Box<str>>,
    /// Identifies the user of the last [`LinkMessage::Caller`], whose share of the fill leases the
    /// next requests use.
    pub user_id: u64,
    /// See [`LinkMessage::Cover`].
    pub slots_to_cover: Option<Box<SlotSet>>,
    /// See [`LinkMessage::Client`].
    pub client: Option<LinkClient>,
    /// See [`LinkMessage::Clocks`].
    pub clocks: Option<ClockReadings>,
    /// The first bytes of the id in [`LinkMessage::Open`]; 0 if that names this node.
    pub gateway_node: u64,
    pub popped: Option<Box<ReservedElements>>,
    /// The slots that the gateway has reserved, by its number of the request.
    pub reservations: BTreeMap<u64, SlotReservation>,
    /// See [`LinkMessage::Enter`]. It is missing in `reservations` meanwhile.
    pub active_reservation: Option<Box<ActiveReservation>>,
    /// See [`LinkMessage::TrackFor`].
    pub reader: Option<RemoteReader>,
    /// The writes for which the present WAIT waits.
    pub awaited_writes: Option<Box<ReplicatedWrites>>,
}

impl LinkSession {
    /// Records a refused request.
    pub(crate) fn record_refusal(&mut self, slot: Slot) {
        self.refused_slots.get_or_insert_default().insert(slot);
    }

    /// Records a request refused because of a script or a reservation, and returns its error.
    /// `slot` is `None` if it is unknown.
    pub(crate) fn record_busy(&mut self, slot: Option<Slot>) -> Error {
        if let Some(slot) = slot {
            self.record_refusal(slot);
        }
        self.is_busy = true;
        Error::SlotBusy
    }

    /// Returns the error for a request to a slot with an earlier refused request.
    #[inline]
    pub(crate) fn ordering_error(&self, slot: Slot) -> Option<Error> {
        let is_refused = self
            .refused_slots
            .as_ref()
            .is_some_and(|slots| slots.contains(slot));
        // The parts of a reservation follow no other request of their slots.
        (is_refused && self.active_reservation.is_none()).then_some(if self.is_busy {
            Error::SlotBusy
        } else {
            Error::SlotNotServed
        })
    }

    /// Whether the gateway has yet to finish something that would be undone if the link closed.
    pub fn is_in_use(&self) -> bool {
        self.popped.is_some() || !self.reservations.is_empty() || self.active_reservation.is_some()
    }

    /// Forgets the refusals, because the gateway has read them.
    pub(crate) fn clear_refusals(&mut self) {
        self.refused_slots = None;
        self.is_busy = false;
    }
}
