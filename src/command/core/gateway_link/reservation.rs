//! The part of a link's protocol that isolates requests over several slots.
//! ```text
//! Reserve(7, slots 5 and 900)        1
//! Enter(7, Last)                     OK
//! MSET a 1                           OK     releases slot 5
//! MSET b 2                           OK     releases slot 900
//! Leave                              OK
//! ```
//! The gateway enters no reservation before all nodes have granted theirs.
//!
//! A read of several slots takes no reservation at first. A write that had ended in one of them
//! before the read began had reserved all its slots by then, so the read sees all of it. Each node
//! therefore reports the [age](write_age) of the last such write.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use larder_base::num::parse_u64;
use larder_base::slot::Slot;
use larder_hub::cluster::reservations::SlotReservation;
use larder_resp::reply::Reply;

/// Older writes are not reported.
pub const WRITE_AGE_MAX: Duration = Duration::from_secs(2);
/// Start of a push message that has the age in microseconds, and then the ordinary reply.
const WRITE_AGE: &[u8] = b">2\r\n";

/// The most that a request does in its slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Effect {
    Reads,
    Writes,
    /// It may need memory. A full node refuses it before any part has run.
    Grows,
}

/// See [`LinkMessage::Reserve`](super::LinkMessage::Reserve).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReserveRequest<'a> {
    /// The gateway's number of the request.
    pub id: u64,
    /// The result of [`encode_slots`].
    pub slots: &'a [u8],
    pub effect: Effect,
    pub patience: Patience,
}

/// What the reply to a [`ReserveRequest`] may wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Patience {
    /// Nothing, because other requests need the link.
    None,
    /// Its turn in the slots. The request has slots at other nodes, and must not keep them for
    /// long.
    Turn,
    /// Also the end of CLIENT PAUSE.
    Pause,
}

impl ReserveRequest<'_> {
    pub(crate) fn slots(&self) -> Vec<Slot> {
        let numbers = self.slots.as_chunks().0.iter().copied();
        numbers
            .filter_map(|bytes| Slot::new(u16::from_le_bytes(bytes)))
            .collect()
    }
}

/// Encodes distinct slots for a [`ReserveRequest`].
pub fn encode_slots(slots: &[Slot]) -> Vec<u8> {
    slots
        .iter()
        .flat_map(|slot| slot.number().to_le_bytes())
        .collect()
}

/// What the requests between `Enter` and `Leave` do with their reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReservationStage {
    /// They only read, and keep their slots for later requests.
    Preparation,
    /// Each releases its slot.
    Wave,
    /// As `Wave`. The whole reservation ends with them, unless one is refused.
    LastWave,
}

/// The reservation to which the present requests of a link belong.
#[derive(Debug)]
pub struct ActiveReservation {
    pub(crate) id: u64,
    pub(crate) slots: SlotReservation,
    pub(crate) stage: ReservationStage,
    /// The gateway will send a request again, so nothing more is released.
    pub(crate) has_refusal: bool,
}

/// Begins the reply to a read whose slot an isolated write has changed this long ago.
pub fn write_age(reply: &mut Reply, age: Duration) {
    reply.raw(WRITE_AGE);
    reply.integer(age.as_micros() as i64);
}

/// Removes what [`write_age`] has written from a complete reply, and returns the age.
#[inline]
pub fn take_write_age(reply: &mut Vec<u8>) -> Option<Duration> {
    let number = reply.strip_prefix(WRITE_AGE)?.strip_prefix(b":")?;
    let digits = memchr::memchr(b'\r', number)?;
    let age = Duration::from_micros(parse_u64(&number[..digits])?);

    let rest_bytes = number.len() - digits - 2;
    reply.drain(..reply.len() - rest_bytes);
    Some(age)
}
