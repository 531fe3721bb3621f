//! Client-side caching: CLIENT TRACKING, CACHING, TRACKINGINFO and GETREDIR.
//!
//! `dispatch::invalidation` records the keys that clients read, and sends the invalidation
//! messages. For clients of the gateway, `gateway::plan::caching` records those on other nodes.

use crate::admin::client::{discovery_row, parse_on_off};
use crate::core::client_line::redirect_of;
use crate::core::context::Cx;
use crate::core::gateway_link::RemoteReader;
use crate::core::options::Options;
use crate::core::session::{CachingMode, CachingState, Session};
use crate::core::spec::Spec;
use crate::core::spec::arg::Arg;
use crate::dispatch::invalidation::{collect_invalidations, send_invalidations};
use crate::reply_parts::{write_integer, write_strings};
use larder_base::num::parse_i64;
use larder_base::sort::ColdSort;
use larder_hub::Hub;
use larder_hub::clients::flag;
use larder_hub::tracking::TrackingOptions;
use larder_resp::args::Args;
use larder_resp::error::Error;
use larder_resp::reply_schema::Schema;
use std::sync::atomic::Ordering;

/// The row of CLIENT TRACKING.
pub(crate) const TRACKING: Spec = discovery_row("tracking", tracking)
    .arity(-3)
    .since("6.0.0")
    .all_shards()
    .complexity("O(1), or O(N) where N is the number of prefixes.")
    .summary("Enables or disables client-side caching for the connection.")
    .args(&[
        Arg::one_of("status", &[Arg::flag("on", "ON"), Arg::flag("off", "OFF")]),
        Arg::integer("client-id").token("REDIRECT").optional(),
        Arg::string("prefix")
            .token("PREFIX")
            .optional()
            .multiple_token(),
        Arg::flag("bcast", "BCAST").optional(),
        Arg::flag("optin", "OPTIN").optional(),
        Arg::flag("optout", "OPTOUT").optional(),
        Arg::flag("noloop", "NOLOOP").optional(),
    ])
    .reply(Schema::Ok)
    .finish();

/// The row of CLIENT CACHING.
pub(crate) const CACHING: Spec = discovery_row("caching", caching)
    .arity(3)
    .since("6.0.0")
    .complexity("O(1).")
    .summary("Sets whether the keys of the next command or transaction are tracked.")
    .args(&[Arg::one_of(
        "mode",
        &[Arg::flag("yes", "YES"), Arg::flag("no", "NO")],
    )])
    .reply(Schema::Ok)
    .finish();

/// The row of CLIENT TRACKINGINFO.
pub(crate) const TRACKINGINFO: Spec = discovery_row("trackinginfo", tracking_info)
    .arity(2)
    .since("6.2.0")
    .complexity("O(1).")
    .summary("Returns the state of client-side caching for the connection.")
    .reply(Schema::Map(&Schema::Bulk, &Schema::Any))
    .finish();

/// The row of CLIENT GETREDIR.
pub(crate) const GETREDIR: Spec = discovery_row("getredir", get_redir)
    .arity(2)
    .since("6.0.0")
    .complexity("O(1).")
    .summary(
        "Returns the ID of the client that receives the invalidations, or -1 without tracking.",
    )
    .reply(Schema::Integer)
    .finish();

/// Options of CLIENT TRACKING.
#[derive(Default)]
struct TrackingRequest<'a> {
    options: TrackingOptions,
    optin: bool,
    optout: bool,
    prefixes: Vec<&'a [u8]>,
}

impl<'a> TrackingRequest<'a> {
    fn parse(cx: &Cx<'_>, args: Args<'a>) -> Result<Self, Error> {
        let mut request = Self::default();
        let mut words = Options::new(args.from_index(3));
        while let Some(name) = words.next_name() {
            match name.as_bytes() {
                b"redirect" => {
                    let id = words.value()?;
                    if request.options.redirect != 0 {
                        return Err(Error::err(
                            "A client can only redirect to a single other client",
                        ));
                    }
                    let id = parse_i64(id).ok_or(Error::NotAnInteger)?;
                    let known = u64::try_from(id)
                        .ok()
                        .filter(|&id| cx.hub.clients.get(id).is_some());
                    request.options.redirect = known.ok_or(Error::Fixed(
                        "ERR The client ID you want redirect to does not exist",
                    ))?;
                }
                b"prefix" => request.prefixes.push(words.value()?),
                b"bcast" => request.options.bcast = true,
                b"optin" => request.optin = true,
                b"optout" => request.optout = true,
                b"noloop" => request.options.noloop = true,
                _ => return Err(Error::Syntax),
            }
        }
        Ok(request)
    }

    fn mode(&self) -> CachingMode {
        match (self.optin, self.optout) {
            (true, _) => CachingMode::OptIn,
            (_, true) => CachingMode::OptOut,
            _ => CachingMode::All,
        }
    }

    /// Rejects options that conflict with each other, or with the current tracking mode.
    fn check(&self, cx: &Cx<'_>) -> Result<(), Error> {
        let Self {
            options,
            optin,
            optout,
            prefixes,
        } = self;
        let client = &cx.session.client;
        let caching = &cx.session.caching;
        let is = |mode| client.has(flag::TRACKING) && caching.mode == mode;

        if !options.bcast && !prefixes.is_empty() {
            return Err(Error::Fixed(
                "ERR PREFIX option requires BCAST mode to be enabled",
            ));
        }
        if client.has(flag::TRACKING) && client.has(flag::TRACKING_BCAST) != options.bcast {
            return Err(Error::Fixed(
                "ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then \
                 re-enabling it with a different mode.",
            ));
        }
        if options.bcast && (*optin || *optout) {
            return Err(Error::Fixed(
                "ERR OPTIN and OPTOUT are not compatible with BCAST",
            ));
        }
        if *optin && *optout {
            return Err(Error::Fixed(
                "ERR You can't specify both OPTIN mode and OPTOUT mode",
            ));
        }
        if *optin && is(CachingMode::OptOut) || *optout && is(CachingMode::OptIn) {
            return Err(Error::Fixed(
                "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then \
                 re-enabling it with a different mode.",
            ));
        }

        if options.bcast {
            check_prefixes(prefixes, &cx.hub.tracking.prefixes_of(client))?;
        }
        Ok(())
    }
}

/// Rejects overlapping prefixes: at most one prefix of a client may match a key.
fn check_prefixes(prefixes: &[&[u8]], known: &[Box<[u8]>]) -> Result<(), Error> {
    let refused = |new: &[u8], which: &str, other: &[u8]| {
        Err(Error::err(format_args!(
            "Prefix '{}' overlaps with {which} prefix '{}'. Prefixes for a single client must not overlap.",
            String::from_utf8_lossy(new),
            String::from_utf8_lossy(other)
        )))
    };

    // In sorted order, some neighbours overlap if any two prefixes do. The position of a known one
    // is `None`.
    let new = prefixes
        .iter()
        .enumerate()
        .map(|(at, prefix)| (*prefix, Some(at)));
    let mut sorted: Vec<(&[u8], Option<usize>)> = known
        .iter()
        .map(|prefix| (&**prefix, None))
        .chain(new)
        .collect();
    sorted.cold_sort();

    match sorted
        .windows(2)
        .find(|pair| pair[1].0.starts_with(pair[0].0))
    {
        Some(&[(other, None), (new, _)] | &[(new, _), (other, None)]) => {
            refused(new, "an existing", other)
        }
        Some(&[one, other]) if one.1 < other.1 => refused(one.0, "another provided", other.0),
        Some(&[other, one]) => refused(one.0, "another provided", other.0),
        _ => Ok(()),
    }
}

fn tracking(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let request = TrackingRequest::parse(cx, args)?;
    if parse_on_off(&args[2])? {
        request.check(cx)?;
        // The Sentinel port has no keys, and its clients must not learn of those of other ports.
        if !cx.session.client.has(flag::SENTINEL_PORT) {
            start(cx, &request);
        }
    } else {
        stop(cx);
    }
    cx.reply.ok();
    Ok(())
}

fn start(cx: &mut Cx<'_>, request: &TrackingRequest<'_>) {
    if !cx.session.client.has(flag::TRACKING) {
        // Earlier changes do not concern this client, although the table may still contain them.
        collect_invalidations(cx);
        send_invalidations(cx, false);
    }

    let tracking = &cx.hub.tracking;
    let client = &cx.session.client;
    let number = tracking.start(client, request.options);
    if request.options.bcast {
        let all: &[&[u8]] = &[b""];
        let prefixes = if request.prefixes.is_empty() {
            all
        } else {
            &request.prefixes
        };
        for prefix in prefixes {
            tracking.add_prefix(client, prefix);
        }
        if cx.session.via_gateway() {
            tracking.feeds.open_missing();
        }
    }

    let has_override = cx.session.caching.has_override;
    cx.session.caching = CachingState {
        on: !request.options.bcast,
        mode: request.mode(),
        has_override,
        tracking_id: number,
    };

    // A transaction has already locked all shards, as the spec requires.
    cx.data
        .for_each_shard(|_, shard| shard.set_modified_keys_enabled(true));
}

/// Tracks the keys of the next command or transaction for another client, which receives a
/// gateway's invalidations. If that client is gone, the gateway invalidates all keys.
pub(crate) fn track_next_for(hub: &Hub, session: &mut Session, feed: u64, client: u64) {
    if let Some(receiver) = hub
        .clients
        .get(feed)
        .filter(|client| client.has(flag::TRACKING))
    {
        let tracking_id = receiver.tracking_id.load(Ordering::Relaxed);
        session.caching = CachingState {
            on: true,
            mode: CachingMode::OptIn,
            has_override: true,
            tracking_id,
        };
        if let Some(link) = session.link_mut() {
            link.reader = (feed != client).then_some(RemoteReader {
                feed: receiver,
                client,
            });
        }
    }
}

/// Ends tracking, as CLIENT TRACKING OFF and RESET do.
pub(crate) fn stop(cx: &mut Cx<'_>) {
    cx.hub.tracking.stop(&cx.session.client);
    cx.session.caching = CachingState::default();
}

fn caching(cx: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    if cx.session.client.has(flag::SENTINEL_PORT) {
        cx.reply.ok();
        return Ok(());
    }
    if !cx.session.client.has(flag::TRACKING) {
        return Err(Error::err(
            "CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
        ));
    }

    let (mode, refusal) = match args[2].to_ascii_lowercase().as_slice() {
        b"yes" => (
            CachingMode::OptIn,
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.",
        ),
        b"no" => (
            CachingMode::OptOut,
            "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.",
        ),
        _ => return Err(Error::Syntax),
    };
    if cx.session.caching.mode != mode {
        return Err(Error::Fixed(refusal));
    }

    cx.session.caching.has_override = true;
    cx.reply.ok();
    Ok(())
}

fn tracking_info(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    let client = &cx.session.client;
    let caching = cx.session.caching;
    let mode = if client.has(flag::TRACKING) {
        caching.mode
    } else {
        CachingMode::All
    };
    let words = [
        ("on", client.has(flag::TRACKING)),
        ("off", !client.has(flag::TRACKING)),
        ("bcast", client.has(flag::TRACKING_BCAST)),
        ("optin", mode == CachingMode::OptIn),
        (
            "caching-yes",
            mode == CachingMode::OptIn && caching.has_override,
        ),
        ("optout", mode == CachingMode::OptOut),
        (
            "caching-no",
            mode == CachingMode::OptOut && caching.has_override,
        ),
        ("noloop", client.has(flag::TRACKING_NOLOOP)),
        ("broken_redirect", client.has(flag::TRACKING_BROKEN)),
    ];

    let reply = &mut *cx.reply;
    reply.map(3);
    reply.bulk_str("flags");
    reply.set(words.iter().filter(|(_, applies)| *applies).count());
    for (word, _) in words.iter().filter(|(_, applies)| *applies) {
        reply.bulk_str(word);
    }

    write_integer(reply, "redirect", redirect_of(client));
    reply.bulk_str("prefixes");
    let prefixes = cx.hub.tracking.prefixes_of(client);
    write_strings(reply, &prefixes);
    Ok(())
}

fn get_redir(cx: &mut Cx<'_>, _: Args<'_>) -> Result<(), Error> {
    cx.reply.integer(redirect_of(&cx.session.client));
    Ok(())
}
