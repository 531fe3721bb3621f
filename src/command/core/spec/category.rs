//! ACL categories. Most follow from a command's flags and group. A spec names only the others, with
//! [`categories`](super::SpecBuilder::categories) or
//! [`categories_exactly`](super::SpecBuilder::categories_exactly).

/// A set of categories.
pub type Categories = u32;

macro_rules! categories {
    ($($bit:literal $constant:ident $name:literal $doc:literal;)*) => {
        $(#[doc = $doc] pub const $constant: Categories = 1 << $bit;)*
        /// Names of the categories without the `@`, in the order of COMMAND and ACL CAT.
        pub const NAMES: &[(Categories, &str)] = &[$(($constant, $name)),*];
    };
}

categories! {
    0 KEYSPACE "keyspace" "Keys of any type.";
    1 READ "read" "Reads keys.";
    2 WRITE "write" "Changes keys.";
    3 SET "set" "Sets.";
    4 SORTEDSET "sortedset" "Sorted sets.";
    5 LIST "list" "Lists.";
    6 HASH "hash" "Hashes.";
    7 STRING "string" "Strings.";
    8 BITMAP "bitmap" "Bitmaps.";
    9 HYPERLOGLOG "hyperloglog" "HyperLogLogs.";
    10 GEO "geo" "Geospatial indexes.";
    11 STREAM "stream" "Streams.";
    12 PUBSUB "pubsub" "Channels and subscriptions.";
    13 ADMIN "admin" "Administration.";
    14 FAST "fast" "Constant or logarithmic time.";
    15 SLOW "slow" "All commands that are not fast.";
    16 BLOCKING "blocking" "May block the client.";
    17 DANGEROUS "dangerous" "Can lose data, stop the server or slow it down.";
    18 CONNECTION "connection" "The client's own connection.";
    19 TRANSACTION "transaction" "Transactions.";
    20 SCRIPTING "scripting" "Scripts.";
}

/// Finds a category by name, in any case and without the `@`.
pub fn by_name(name: &[u8]) -> Option<Categories> {
    let mut known = NAMES.iter();
    let found = known.find(|(_, known)| name.eq_ignore_ascii_case(known.as_bytes()))?;
    Some(found.0)
}
