//! This module limits the number of unauthenticated connections. At the limit, the IP address with
//! the most connections loses its oldest one. So neither idle connections nor a flood from one host
//! can lock other hosts out.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::net::IpAddr;

use tokio::sync::oneshot;

use crate::clients::Clients;

/// The admitted connections, oldest first.
pub struct Admission {
    max: usize,
    admitted: VecDeque<(IpAddr, oneshot::Sender<()>)>,
}

/// Completes when its connection must close. Dropping it frees the place.
pub type Displaced = oneshot::Receiver<()>;

impl Admission {
    pub fn new(max: usize) -> Self {
        Self {
            max,
            admitted: VecDeque::new(),
        }
    }

    /// Admits one more connection.
    pub fn admit(&mut self, from: IpAddr) -> Displaced {
        if self.admitted.len() >= self.max {
            self.admitted.retain(|(_, place)| !place.is_closed());
        }
        if self.admitted.len() >= self.max
            && let Some(oldest) = oldest_of_most(self.admitted.iter().map(|(from, _)| from))
        {
            self.admitted.remove(oldest);
        }
        let (place, displaced) = oneshot::channel();
        self.admitted.push_back((from, place));
        displaced
    }
}

/// Disconnects a client that has not authenticated, to make room for a new one. Returns whether
/// there was one.
pub fn displace_stranger(clients: &Clients) -> bool {
    let strangers = clients.strangers();
    let hosts = strangers
        .iter()
        .map(|client| client.peer.rsplit_once(':').map(|(host, _)| host));
    let Some(oldest) = oldest_of_most(hosts) else {
        return false;
    };
    strangers[oldest].kill();
    true
}

/// The first position of an address that no other one outnumbers.
fn oldest_of_most<A: Eq + Hash>(mut addresses: impl Iterator<Item = A> + Clone) -> Option<usize> {
    let mut counts: HashMap<A, usize> = HashMap::new();
    for address in addresses.clone() {
        *counts.entry(address).or_default() += 1;
    }
    let most = counts.values().max();
    addresses.position(|address| counts.get(&address) == most)
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::{Admission, IpAddr};

    const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

    #[test]
    fn the_oldest_is_displaced_only_if_no_place_is_free() {
        let mut admission = Admission::new(2);
        let mut oldest = admission.admit(HOST);
        let ended = admission.admit(HOST);
        drop(ended);
        let mut second = admission.admit(HOST);
        assert_eq!(oldest.try_recv(), Err(TryRecvError::Empty));
        let _third = admission.admit(HOST);
        assert_eq!(
            (oldest.try_recv(), second.try_recv()),
            (Err(TryRecvError::Closed), Err(TryRecvError::Empty))
        );
    }

    #[test]
    fn a_flood_displaces_only_the_connections_of_its_address() {
        let mut admission = Admission::new(4);
        let mut other = admission.admit([10, 0, 0, 1].into());
        let _flood: Vec<_> = (0..100).map(|_| admission.admit(HOST)).collect();
        assert_eq!(other.try_recv(), Err(TryRecvError::Empty));
    }
}
