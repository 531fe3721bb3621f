//! This module limits the number of unauthenticated connections. At the limit, the IP address with the most connections loses its
//! oldest one. So neither idle connections nor a flood from one host can lock other hosts out.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;

use tokio::sync::oneshot;

/// The admitted connections, oldest first.
pub struct Admission {
    max: usize,
    admitted: VecDeque<(IpAddr, oneshot::Sender<()>)>,
}

/// Completes when its connection must close. Dropping it frees the place.
pub type Displaced = oneshot::Receiver<()>;

impl Admission {
    pub fn new(max: usize) -> Self {
        Self { max, admitted: VecDeque::new() }
    }

    /// Admits one more connection.
    pub fn admit(&mut self, from: IpAddr) -> Displaced {
        if self.admitted.len() >= self.max {
            self.admitted.retain(|(_, place)| !place.is_closed());
        }
        if self.admitted.len() >= self.max {
            self.displace();
        }
        let (place, displaced) = oneshot::channel();
        self.admitted.push_back((from, place));
        displaced
    }

    fn displace(&mut self) {
        let mut counts: HashMap<IpAddr, usize> = HashMap::new();
        for (from, _) in &self.admitted {
            *counts.entry(*from).or_default() += 1;
        }
        let most = counts.values().max();
        if let Some(oldest) = self.admitted.iter().position(|(from, _)| counts.get(from) == most) {
            self.admitted.remove(oldest);
        }
    }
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
