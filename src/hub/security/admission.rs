//! A bound on connections that have not proved anything yet. The oldest one makes room for a new one, so silent
//! connections cannot keep others out.

use std::collections::VecDeque;

use tokio::sync::oneshot;

/// The admitted connections, oldest first.
pub struct Admission {
    max: usize,
    admitted: VecDeque<oneshot::Sender<()>>,
}

/// Completes when its connection must close. Dropping it frees the place.
pub type Displaced = oneshot::Receiver<()>;

impl Admission {
    pub fn new(max: usize) -> Self {
        Self { max, admitted: VecDeque::new() }
    }

    /// Admits one more connection.
    pub fn admit(&mut self) -> Displaced {
        if self.admitted.len() >= self.max {
            self.admitted.retain(|place| !place.is_closed());
        }
        if self.admitted.len() >= self.max {
            self.admitted.pop_front();
        }
        let (place, displaced) = oneshot::channel();
        self.admitted.push_back(place);
        displaced
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::Admission;

    #[test]
    fn the_oldest_is_displaced_only_if_no_place_is_free() {
        let mut admission = Admission::new(2);
        let (mut oldest, ended) = (admission.admit(), admission.admit());
        drop(ended);
        let mut second = admission.admit();
        assert_eq!(oldest.try_recv(), Err(TryRecvError::Empty));
        let _third = admission.admit();
        assert_eq!(
            (oldest.try_recv(), second.try_recv()),
            (Err(TryRecvError::Closed), Err(TryRecvError::Empty))
        );
    }
}
