//! Slot loss: ends the subscriptions to shard channels whose slots have left this node. Subscribers
//! get an unsolicited `sunsubscribe`, so that they subscribe again at the new owner.
//!
//! Clients of the gateway keep their subscriptions, because every gateway receives all messages of
//! shard channels.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{PubSub, SubscriptionKind};
use crate::clients::encoded_message::EncodedMessage;
use crate::clients::{Client, OutputBufferLimit, flag};
use larder_base::clock::UnixTime;
use larder_config::types::OutputLimits;

impl PubSub {
    /// Ends these clients' subscriptions to a shard channel whose slot has left this node. Returns
    /// their number.
    pub fn end_shard_subscriptions(
        &self,
        name: &[u8],
        clients: &[Arc<Client>],
        limits: &OutputLimits,
        now: UnixTime,
    ) -> usize {
        let limit: OutputBufferLimit = limits.pubsub.into();
        let mut ended = 0;
        for client in clients.iter().filter(|client| !client.has(flag::GATEWAY)) {
            // A client that has unsubscribed in between has its reply already.
            if !self.unsubscribe(SubscriptionKind::Shard, name, client) {
                continue;
            }
            ended += 1;
            let left =
                client.subscriptions[SubscriptionKind::Shard as usize].load(Ordering::Relaxed);
            let elements: [&[u8]; 2] = [b"sunsubscribe", name];
            let message = EncodedMessage::new(&elements).with_number(left.into());
            client.push_with(|protocol| message.frame(protocol), limit, now);
        }
        ended
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use crate::clients::{Client, flag};
    use crate::pubsub::{PubSub, SubscriptionKind};
    use larder_base::clock::UnixTime;
    use larder_base::slot::{Slot, slot_of};
    use larder_config::types::OutputLimits;

    fn pushed(client: &Client) -> String {
        let mut text = String::new();
        client.drain_outbox(|frame| text.push_str(&String::from_utf8_lossy(&frame)));
        text
    }

    fn end_shards(pubsub: &PubSub, is_lost: impl Fn(Slot) -> bool, limits: &OutputLimits) -> usize {
        let lost = pubsub.shard_channels(is_lost);
        lost.iter()
            .map(|(name, clients)| {
                pubsub.end_shard_subscriptions(name, clients, limits, UnixTime::ZERO)
            })
            .sum()
    }

    #[test]
    fn only_subscribers_of_a_lost_slot_are_notified() {
        let pubsub = PubSub::default();
        let limits = OutputLimits::default();
        let [one, two, three] = [(); 3].map(|()| Client::detached(UnixTime::ZERO));
        let gateway: Arc<Client> = Client::detached(UnixTime::ZERO);
        gateway.set(flag::GATEWAY, true);
        // All clients of this test have the same id, so each needs its own channels.
        for (client, names) in [
            (&one, ["{a}1", "{b}1"]),
            (&two, ["{a}2", "{a}3"]),
            (&three, ["{b}2", "{b}3"]),
            (&gateway, ["{a}4", "{b}4"]),
        ] {
            for name in &names {
                assert!(pubsub.subscribe(SubscriptionKind::Shard, name.as_bytes(), client));
            }
        }
        assert!(pubsub.subscribe(SubscriptionKind::Channel, b"{a}1", &one));
        three.set_protocol(3, drop);
        let lost = slot_of(b"{a}");
        assert_eq!(end_shards(&pubsub, |slot| slot == lost, &limits), 3);
        assert_eq!(
            pushed(&one),
            "*3\r\n$12\r\nsunsubscribe\r\n$4\r\n{a}1\r\n:1\r\n"
        );
        let of_two = pushed(&two);
        assert!(
            of_two.contains("{a}2") && of_two.contains("{a}3") && of_two.ends_with(":0\r\n"),
            "{of_two}"
        );
        assert_eq!(
            (pushed(&three), pushed(&gateway)),
            (String::new(), String::new())
        );
        assert!(!two.has(flag::PUBSUB) && one.has(flag::PUBSUB));
        assert_eq!(
            pubsub.publish_shard(b"{a}1", b"m", &limits, UnixTime::ZERO),
            0
        );
        assert_eq!(
            pubsub.publish_shard(b"{a}4", b"m", &limits, UnixTime::ZERO),
            1,
            "the gateway's client"
        );
        assert_eq!(
            pubsub.publish(b"{a}1", b"m", &limits, UnixTime::ZERO),
            1,
            "a channel is no shard channel"
        );
        assert_eq!(end_shards(&pubsub, |_| true, &limits), 3);
        let of_three = pushed(&three);
        assert!(
            of_three.starts_with(">3\r\n$12\r\nsunsubscribe\r\n") && of_three.ends_with(":0\r\n"),
            "{of_three}"
        );
        assert_eq!(pubsub.len(SubscriptionKind::Shard), 2);
    }
}
