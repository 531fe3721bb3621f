//! Values that resemble those of applications, for the tests of compression, and [`noise`] for
//! those that must fill a cache. A number determines a key and its value.

use super::client::{Client, encode};
use super::frame::Frame;
use super::server::wait_until;
use larder::base::rng::Rng;
use std::ops::Range;

/// A `maxmemory` that few documents fill.
pub const SMALL_LIMIT_BYTES: usize = 8 << 20;
/// Flags of a server with that limit.
pub const SMALL_SERVER: &[&str] = &["--maxmemory", "8mb", "--threads", "2"];
/// A number of documents that is enough for a training. They take a third of the small limit.
pub const FEW: usize = 4_000;
/// More documents than the small limit can hold.
pub const TOO_MANY: usize = 400_000;
/// Keys of one round trip. The buffers of larger ones would take a noticeable part of the small
/// limit.
const BATCH: usize = 50;

const CITIES: [&str; 6] = ["Lisbon", "Nairobi", "Osaka", "Quito", "Tallinn", "Winnipeg"];
const GOODS: [&str; 5] = [
    "apricot jam",
    "brown lentils",
    "green olives",
    "rye flour",
    "smoked paprika",
];

/// A kind of values. Orders and pages share hardly any text.
#[derive(Clone, Copy)]
pub enum Kind {
    /// About 700 bytes of JSON.
    Order,
    /// About 700 bytes of HTML.
    Page,
    /// About 450 bytes of JSON, with a random token.
    Session,
}

impl Kind {
    pub fn key(self, number: usize) -> String {
        match self {
            Kind::Order => format!("order:{number}"),
            Kind::Page => format!("page:{number}"),
            Kind::Session => format!("session:{number}"),
        }
    }

    pub fn value(self, number: usize) -> String {
        match self {
            Kind::Order => order(number),
            Kind::Page => page(number),
            Kind::Session => session(number, &token(number)),
        }
    }

    /// The SET commands for some numbers, as one pipeline.
    pub fn requests(self, numbers: Range<usize>) -> Vec<u8> {
        let requests: Vec<Vec<u8>> = numbers
            .map(|number| encode(&["SET", &self.key(number), &self.value(number)]))
            .collect();
        requests.concat()
    }

    /// Stores documents. No write may fail.
    #[track_caller]
    pub fn write(self, client: &mut Client, numbers: Range<usize>) {
        for batch in batches(numbers) {
            client.send_raw(&self.requests(batch.clone()));
            for _ in batch {
                client.expect("OK");
            }
        }
    }

    /// Sends the command `[name, key, arguments…]` for each number, and returns the replies.
    /// `VALUE` stands for the document.
    pub fn call_each(
        self,
        client: &mut Client,
        numbers: Range<usize>,
        name: &str,
        arguments: &[&str],
    ) -> Vec<Frame> {
        let mut replies = Vec::new();
        for batch in batches(numbers) {
            let mut requests = Vec::new();
            for number in batch.clone() {
                let mut words = vec![name.to_owned(), self.key(number)];
                words.extend(arguments.iter().map(|word| {
                    if *word == "VALUE" {
                        self.value(number)
                    } else {
                        (*word).to_owned()
                    }
                }));
                requests.extend(encode(&words));
            }
            client.send_raw(&requests);
            replies.extend(batch.map(|_| client.reply()));
        }
        replies
    }

    /// Stores each document as a field of a hash, as ASP.NET Core does. No write may fail.
    #[track_caller]
    pub fn write_hashes(self, client: &mut Client, numbers: Range<usize>) {
        let replies = self.call_each(
            client,
            numbers,
            "HSET",
            &["absexp", "-1", "sldexp", "-1", "data", "VALUE"],
        );
        assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
    }

    /// As [`Self::verify`], for such hashes.
    #[track_caller]
    pub fn verify_hashes(self, client: &mut Client, numbers: Range<usize>) -> usize {
        let mut found = 0;
        for (number, value) in
            numbers
                .clone()
                .zip(self.call_each(client, numbers, "HGET", &["data"]))
        {
            if value != Frame::Null {
                assert_eq!(value.text(), self.value(number), "{}", self.key(number));
                found += 1;
            }
        }
        found
    }

    /// Stores documents from number 0 on, until the server has evicted a key. Returns their number.
    #[track_caller]
    pub fn fill(self, client: &mut Client) -> usize {
        for start in (0..TOO_MANY).step_by(10 * BATCH) {
            let end = start + 10 * BATCH;
            self.write(client, start..end);
            if count(client, "evicted_keys") > 0 {
                return end;
            }
        }
        panic!("the server holds {TOO_MANY} documents");
    }

    /// Reads documents, and returns how many exist. Each of those must have its value.
    #[track_caller]
    pub fn verify(self, client: &mut Client, numbers: Range<usize>) -> usize {
        let mut found = 0;
        for batch in batches(numbers) {
            let mut request = vec!["MGET".to_owned()];
            request.extend(batch.clone().map(|number| self.key(number)));
            let reply = client.cmd(&request);
            for (number, value) in batch.zip(reply.items()) {
                if *value != Frame::Null {
                    assert_eq!(value.text(), self.value(number), "{}", self.key(number));
                    found += 1;
                }
            }
        }
        found
    }
}

/// The keys in which an application keeps its documents. A collection has the key of its number.
#[derive(Clone, Copy, Debug)]
pub enum Shape {
    Strings,
    OneList,
    /// Lists of 12.
    ShortLists,
    OneHash,
    /// Hashes of 100 fields.
    Hashes,
}

impl Shape {
    pub const COLLECTIONS: [Self; 4] =
        [Self::OneList, Self::ShortLists, Self::OneHash, Self::Hashes];

    /// The request for a document, with one of three commands: for strings, lists and hashes.
    fn request(self, kind: Kind, number: usize, commands: [&str; 3]) -> Vec<u8> {
        let (command, size) = match self {
            Self::Strings => (commands[0], 1),
            Self::OneList => (commands[1], usize::MAX),
            Self::ShortLists => (commands[1], 12),
            Self::OneHash => (commands[2], usize::MAX),
            Self::Hashes => (commands[2], 100),
        };
        let words: Vec<String> = command
            .split(' ')
            .map(|word| match word {
                "KEY" => kind.key(number / size),
                "INDEX" => (number % size).to_string(),
                "VALUE" => kind.value(number),
                _ => word.to_owned(),
            })
            .collect();
        encode(&words)
    }

    fn call(
        self,
        client: &mut Client,
        kind: Kind,
        batch: Range<usize>,
        commands: [&str; 3],
    ) -> Vec<Frame> {
        let requests: Vec<Vec<u8>> = batch
            .map(|number| self.request(kind, number, commands))
            .collect();
        client.send_raw(&requests.concat());
        requests.iter().map(|_| client.reply()).collect()
    }

    /// Stores documents. No write may fail.
    #[track_caller]
    pub fn write(self, client: &mut Client, kind: Kind, numbers: Range<usize>) {
        for batch in batches(numbers) {
            let replies = self.call(client, kind, batch, WRITES);
            assert_eq!(replies.iter().find(|reply| reply.is_error()), None);
        }
    }

    /// Stores documents from number 0 on, until the server refuses one. Returns their number.
    #[track_caller]
    pub fn fill(self, client: &mut Client, kind: Kind) -> usize {
        // A pipeline would store further documents behind the refused one.
        let mut numbers = 0..TOO_MANY;
        numbers
            .find(|&number| self.call(client, kind, number..number + 1, WRITES)[0].is_error())
            .expect("the server becomes full")
    }

    /// Checks that all of these documents have their values.
    #[track_caller]
    pub fn verify(self, client: &mut Client, kind: Kind, numbers: Range<usize>) {
        self.read(
            client,
            kind,
            numbers,
            ["GET KEY", "LINDEX KEY INDEX", "HGET KEY INDEX"],
        );
    }

    /// As [`Self::verify`], and removes them.
    #[track_caller]
    pub fn drain(self, client: &mut Client, kind: Kind, numbers: Range<usize>) {
        self.read(
            client,
            kind,
            numbers,
            ["GETDEL KEY", "LPOP KEY", "HGETDEL KEY FIELDS 1 INDEX"],
        );
    }

    #[track_caller]
    fn read(self, client: &mut Client, kind: Kind, numbers: Range<usize>, commands: [&str; 3]) {
        for batch in batches(numbers) {
            for (number, reply) in batch.clone().zip(self.call(client, kind, batch, commands)) {
                let value = if let Frame::Array(values) = &reply {
                    &values[0]
                } else {
                    &reply
                };
                assert_eq!(
                    *value,
                    Frame::Bulk(kind.value(number).into()),
                    "{self:?} {number}"
                );
            }
        }
    }
}

const WRITES: [&str; 3] = ["SET KEY VALUE", "RPUSH KEY VALUE", "HSET KEY INDEX VALUE"];

fn batches(numbers: Range<usize>) -> impl Iterator<Item = Range<usize>> {
    let end = numbers.end;
    numbers
        .step_by(BATCH)
        .map(move |start| start..end.min(start + BATCH))
}

fn pick(rng: &mut Rng, words: &[&'static str]) -> &'static str {
    words[rng.below(words.len() as u64) as usize]
}

fn order(number: usize) -> String {
    let mut rng = Rng::seeded(number as u64);
    let customer = rng.below(1_000_000);
    let status = pick(
        &mut rng,
        &["awaiting_payment", "delivered", "packed", "returned"],
    );
    let city = pick(&mut rng, &CITIES);
    let article = pick(&mut rng, &GOODS);
    let cents = rng.below(100_000);
    let day = 10 + rng.below(19);
    let reference = format!("{:016x}{:016x}", rng.next_u64(), rng.next_u64());
    format!(
        "{{\"order_id\":{number},\"customer_id\":{customer},\"status\":\"{status}\",\"sales_channel\":\"web_shop\",\
         \"shipping_address\":{{\"city\":\"{city}\",\"is_verified\":true,\"delivery_instructions\":null}},\
         \"line_items\":[{{\"description\":\"{article}\",\"quantity\":1,\"tax_category\":\"reduced_rate\",\
         \"warehouse\":\"central_distribution\",\"is_gift_wrapped\":false}}],\"total_cents\":{cents},\
         \"currency\":\"EUR\",\"payment\":{{\"method\":\"credit_card\",\"requires_authentication\":false,\
         \"installments\":1,\"billing_matches_shipping\":true}},\"created_at\":\"2026-03-{day}T00:00:00Z\",\
         \"notifications\":{{\"email\":true,\"text_message\":false,\"language\":\"en-GB\"}},\
         \"reference\":\"{reference}\",\"discount_codes\":[],\"fraud_review\":\"not_required\",\"schema_version\":3}}"
    )
}

fn page(number: usize) -> String {
    let mut rng = Rng::seeded(number as u64);
    let topic = pick(
        &mut rng,
        &["Astronomy", "Botany", "Chess", "Folk music", "Volcanoes"],
    );
    let author = rng.below(100_000);
    let views = rng.below(1_000_000);
    let minutes = 2 + rng.below(40);
    format!(
        "<article class='post post--teaser' data-post='{number}'><header><h2 class='post__title'>A short history of \
         {topic}</h2><a rel='author' href='/people/{author}/profile'>About the writer</a></header><figure><img \
         loading='lazy' width='640' height='360' src='/static/img/placeholder.webp' alt=''><figcaption>Photograph \
         from our archive</figcaption></figure><p>Subscribers can read the whole story, which takes {minutes} \
         minutes.</p><footer><span class='badge badge--muted'>{views} views</span><button type='button' \
         aria-label='Bookmark this post' onclick='toggleBookmark(this)'>Keep for later</button><nav><ul><li>Share</li>\
         <li>Print</li><li>Suggest a correction</li></ul></nav></footer></article>"
    )
}

/// Pages, one after the other, of exactly this length. It shrinks even without a dictionary.
pub fn long_page(number: usize, length: usize) -> String {
    let mut text = String::new();
    let mut next = number;
    while text.len() < length {
        text += &page(next);
        next += 1;
    }
    text.truncate(length);
    text
}

/// The secret of a session: 64 random bytes in hexadecimal digits.
pub fn token(number: usize) -> String {
    let mut rng = Rng::seeded(Rng::seeded(number as u64).next_u64());
    [(); 8]
        .map(|()| format!("{:016x}", rng.next_u64()))
        .concat()
}

/// A session with any token.
pub fn session(number: usize, token: &str) -> String {
    let city = CITIES[number % CITIES.len()];
    format!(
        "{{\"user_id\":{number},\"roles\":[\"customer\",\"newsletter_reader\"],\"access_token\":\"{token}\",\
         \"last_seen_in\":\"{city}\",\"cookie\":{{\"http_only\":true,\"same_site\":\"strict\",\"secure\":true,\
         \"max_age\":86400}},\"second_factor\":\"not_enrolled\",\"preferences\":{{\"theme\":\"system\",\
         \"reduced_motion\":false,\"accepts_analytics\":false}},\"flash_messages\":[]}}"
    )
}

/// A value that stays as long as it is, with any dictionary. Each key needs its own `number`, or
/// the dictionary would learn the value.
///
/// Its characters are random ASCII, with spaces and line ends, so it does not fit into a command
/// line. They could shrink by an eighth at most, and the server compresses only strings that shrink
/// by more.
pub fn noise(number: usize, length: usize) -> String {
    const ASCII_BITS: u64 = 0x7f7f_7f7f_7f7f_7f7f;
    let mut rng = Rng::seeded(Rng::seeded(number as u64).next_u64());
    let mut bytes = Vec::with_capacity(length.next_multiple_of(size_of::<u64>()));
    while bytes.len() < length {
        bytes.extend_from_slice(&(rng.next_u64() & ASCII_BITS).to_le_bytes());
    }
    bytes.truncate(length);
    String::from_utf8(bytes).expect("ASCII")
}

/// A field of INFO.
#[track_caller]
pub fn info(client: &mut Client, field: &str) -> String {
    let text = client.line("INFO all").text();
    let value = text
        .lines()
        .find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value
        .unwrap_or_else(|| panic!("INFO has no field {field}"))
        .to_owned()
}

/// A field of INFO that is an integer.
#[track_caller]
pub fn count(client: &mut Client, field: &str) -> usize {
    info(client, field).parse().expect("an integer")
}

/// Waits until no training or sweep runs, and exactly this many values are compressed.
#[track_caller]
pub fn wait_until_compressed(client: &mut Client, values: usize) {
    let mut is_done = false;
    let mut most = 0;

    // An idle server sweeps with a small share of its time, so only a standstill is a failure.
    while !is_done {
        let before = most;
        wait_until(&format!("{values} values are compressed"), || {
            let is_on = info(client, "compression_state") == "on";
            let compressed = count(client, "compressed_values");
            is_done = is_on && compressed == values;
            most = most.max(compressed);
            is_done || most > before
        });
    }
}
