//! Builder of command specs. It checks them and derives attributes at compile time.

use crate::core::spec::arg::Arg;
use crate::core::spec::category::{self, Categories};
use crate::core::spec::flags::{
    ADMIN, BLOCKING, FAST, Flags, MOVABLEKEYS, NO_AUTH, PUBSUB, READONLY, WRITE,
};
use crate::core::spec::handling::{
    AckRule, AuditRule, BlockingRule, GatewayRule, MultiRule, PopRule, ScriptSource, SecretFinder,
    SentinelRule, TimeoutArg,
};
use crate::core::spec::key_spec::{
    BeginSearch, FindKeys, INCOMPLETE, KeySpec, NOT_KEY, VARIABLE_FLAGS,
};
use crate::core::spec::{CommandGroup, Handler, KeyFinder, LegacyKeys, Spec};
use larder_hub::clients::blocked::WaitKind;
use larder_resp::args::Args;
use larder_resp::reply_schema::Schema;
use larder_store::index::prefetch::PrefetchDepth;

/// Builder of a [`Spec`]; see [`finish`](Self::finish).
#[derive(Clone, Copy)]
pub struct SpecBuilder {
    spec: Spec,
    group: Option<CommandGroup>,
    exact_categories: bool,
    multi: Option<MultiRule>,
    gateway: Option<GatewayRule>,
}

impl SpecBuilder {
    pub(super) const fn start(
        name: &'static str,
        handler: Option<Handler>,
        subcommands: &'static [Spec],
    ) -> Self {
        Self {
            spec: Spec {
                name,
                handler,
                arity: 0,
                flags: 0,
                key_specs: &[],
                key_finder: None,
                single_key: 0,
                all_keys: false,
                legacy_keys: NO_LEGACY_KEYS,
                categories: 0,
                tips: &[],
                group: CommandGroup::Generic,
                since: "",
                complexity: "",
                summary: "",
                history: &[],
                deprecated_since: "",
                replaced_by: "",
                system: false,
                args: &[],
                reply: None,
                subcommands,
                multi: MultiRule::Queue,
                gateway: GatewayRule::Shared,
                acks: AckRule::Held,
                is_idempotent: |_| false,
                overwrites: false,
                pops: None,
                blocking: None,
                script: None,
                secret_args: None,
                channels: None,
                hidden_keys: None,
                written_prefix: None,
                for_subscribers: false,
                may_overdraw: false,
                sentinel: SentinelRule::Unknown,
                audit: AuditRule::Never,
                runs_while_joining: false,
                all_shards: false,
                shares_locks: false,
                expansion: None,
                whole_database: false,
                follows_database: false,
                keeps_caching: false,
                is_plain: false,
                prefetch_depth: PrefetchDepth::Entry,
            },
            group: None,
            exact_categories: false,
            multi: None,
            gateway: None,
        }
    }

    /// Sets the number of arguments, including the name and subcommand; if negative, the minimum.
    pub const fn arity(mut self, arity: i32) -> Self {
        self.spec.arity = arity;
        self
    }

    pub const fn flags(mut self, flags: Flags) -> Self {
        self.spec.flags = flags;
        self
    }

    pub const fn keys(mut self, key_specs: &'static [KeySpec]) -> Self {
        self.spec.key_specs = key_specs;
        self
    }

    /// Sets a function that finds all keys of a request, in place of the key specs. A single
    /// ordinary key spec still determines [`Spec::single_key`].
    pub(crate) const fn key_finder(mut self, finder: KeyFinder) -> Self {
        self.spec.key_finder = Some(finder);
        self
    }

    /// Adds ACL categories to those that flags and group imply.
    pub(crate) const fn categories(mut self, categories: Categories) -> Self {
        self.spec.categories = categories;
        self
    }

    /// Sets the ACL categories in place of the group's. Those that the flags imply are still added.
    pub(crate) const fn categories_exactly(mut self, categories: Categories) -> Self {
        self.spec.categories = categories;
        self.exact_categories = true;
        self
    }

    /// Sets hints for clients, such as `request_policy:all_shards` or `nondeterministic_output`.
    pub(crate) const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.spec.tips = tips;
        self
    }

    /// Sets the group. Required.
    pub const fn group(mut self, group: CommandGroup) -> Self {
        self.group = Some(group);
        self
    }

    /// Sets the first version with the command. Required.
    pub const fn since(mut self, since: &'static str) -> Self {
        self.spec.since = since;
        self
    }

    /// Sets the time complexity, as a sentence. Required except for containers.
    pub const fn complexity(mut self, complexity: &'static str) -> Self {
        self.spec.complexity = complexity;
        self
    }

    /// Sets a sentence that describes the command. Required.
    pub const fn summary(mut self, summary: &'static str) -> Self {
        self.spec.summary = summary;
        self
    }

    /// Sets the changes: version and sentence.
    pub const fn history(mut self, history: &'static [(&'static str, &'static str)]) -> Self {
        self.spec.history = history;
        self
    }

    /// Marks the command as deprecated since `version`. `replaced_by` names the replacement in
    /// Markdown.
    pub(crate) const fn deprecated(
        mut self,
        version: &'static str,
        replaced_by: &'static str,
    ) -> Self {
        self.spec.deprecated_since = version;
        self.spec.replaced_by = replaced_by;
        self
    }

    /// Marks a command for nodes and tools, not for users.
    pub const fn system(mut self) -> Self {
        self.spec.system = true;
        self
    }

    pub const fn args(mut self, args: &'static [Arg]) -> Self {
        self.spec.args = args;
        self
    }

    /// Sets the schema of the reply. Required except for containers.
    pub const fn reply(mut self, schema: Schema) -> Self {
        self.spec.reply = Some(schema);
        self
    }

    /// Sets the subcommands of a command that also runs alone, such as COMMAND. For others, use
    /// [`Spec::container`].
    pub const fn subcommands(mut self, subcommands: &'static [Spec]) -> Self {
        self.spec.subcommands = subcommands;
        self
    }

    /// Sets the treatment after MULTI. Required in the group of transactions; others are queued by
    /// default.
    pub(crate) const fn multi(mut self, rule: MultiRule) -> Self {
        self.multi = Some(rule);
        self
    }

    /// Sets the nodes on which the gateway runs the command.
    ///
    /// Required for commands that data on several nodes concerns, which [`finish`](Self::finish)
    /// decides. The default is the owner of the keys, or this node for commands on the server or
    /// connection.
    pub const fn gateway(mut self, rule: GatewayRule) -> Self {
        self.gateway = Some(rule);
        self
    }

    /// Sets whether the reply waits for the replicas. By default that of a write does.
    pub(crate) const fn acks(mut self, rule: AckRule) -> Self {
        self.spec.acks = rule;
        self
    }

    /// Sets [`Spec::pops`].
    pub(crate) const fn pops(mut self, rule: PopRule) -> Self {
        self.spec.pops = Some(rule);
        self
    }

    /// Marks a command that stores whole strings.
    pub(crate) const fn overwrites(mut self) -> Self {
        self.spec.overwrites = true;
        self
    }

    /// Marks all requests of a write as [idempotent](Spec::is_idempotent).
    pub(crate) const fn idempotent(self) -> Self {
        self.idempotent_if(|_| true)
    }

    /// As [`Self::idempotent`], for some requests.
    pub(crate) const fn idempotent_if(mut self, is_idempotent: fn(Args<'_>) -> bool) -> Self {
        self.spec.is_idempotent = is_idempotent;
        self
    }

    /// Sets data and timeout of a command with the flag `BLOCKING`. Required there.
    pub const fn blocking(mut self, waits_for: WaitKind, timeout: TimeoutArg) -> Self {
        self.spec.blocking = Some(BlockingRule { waits_for, timeout });
        self
    }

    /// Sets the meaning of the first argument of a command that runs a script. Required there.
    pub const fn script(mut self, source: ScriptSource) -> Self {
        self.spec.script = Some(source);
        self
    }

    /// Sets a function that finds secret arguments. Required if an argument is named `password`.
    pub(crate) const fn secret_args(mut self, finder: SecretFinder) -> Self {
        self.spec.secret_args = Some(finder);
        self
    }

    /// Sets a function that tells whether a request accesses keys that are not among its arguments.
    /// Required with an [unknown](KeySpec::unknown) key spec.
    pub(crate) const fn hidden_keys(mut self, finder: fn(Args<'_>) -> bool) -> Self {
        self.spec.hidden_keys = Some(finder);
        self
    }

    /// For a command that changes keys which it does not name, see [`Spec::written_prefix`].
    pub(crate) const fn written_prefix(mut self, finder: super::handling::PrefixFinder) -> Self {
        self.spec.written_prefix = Some(finder);
        self
    }

    /// Names the arguments that need a permission for channels.
    pub(crate) const fn channels(mut self, channels: super::handling::ChannelArgs) -> Self {
        self.spec.channels = Some(channels);
        self
    }

    /// Allows RESP2 clients to send the command while they are subscribed.
    pub(crate) const fn for_subscribers(mut self) -> Self {
        self.spec.for_subscribers = true;
        self
    }

    /// See [`Spec::may_overdraw`].
    pub(crate) const fn may_overdraw(mut self) -> Self {
        self.spec.may_overdraw = true;
        self
    }

    /// Makes the Sentinel port serve the command.
    pub const fn sentinel(mut self, rule: SentinelRule) -> Self {
        self.spec.sentinel = rule;
        self
    }

    /// Sets the rule for the audit log, in place of the one that flags and categories imply.
    pub const fn audit(mut self, rule: AuditRule) -> Self {
        self.spec.audit = rule;
        self
    }

    /// Allows an administrative command before a cluster node has its first lease.
    pub(crate) const fn runs_while_joining(mut self) -> Self {
        self.spec.runs_while_joining = true;
        self
    }

    /// Sets [`Spec::shares_locks`].
    pub(crate) const fn shares_locks(mut self) -> Self {
        self.spec.shares_locks = true;
        self
    }

    /// Makes transactions lock all shards for this command, although it has no keys. Commands on
    /// the server or cluster always do.
    pub const fn all_shards(mut self) -> Self {
        self.spec.all_shards = true;
        self
    }

    /// Sets the function that estimates the memory of a short request with a large result.
    pub(crate) const fn expansion(mut self, estimate: fn(Args<'_>) -> usize) -> Self {
        self.spec.expansion = Some(estimate);
        self
    }

    /// Says that the command works on all keys of the session's database. In a cluster, it then
    /// runs at the owner of a whole database.
    pub(crate) const fn whole_database(mut self) -> Self {
        self.spec.whole_database = true;
        self
    }

    /// Says that the command concerns one node, and may run at that of a transaction's database.
    pub(crate) const fn follows_database(mut self) -> Self {
        self.spec.follows_database = true;
        self
    }

    /// Extends the effect of CLIENT CACHING beyond this container's subcommands.
    pub(crate) const fn keeps_caching(mut self) -> Self {
        self.spec.keeps_caching = true;
        self
    }

    /// Checks the spec, and derives movable keys, first/last/step and ACL categories.
    ///
    /// # Panics
    /// At compile time, if a required part is missing or parts contradict each other.
    pub const fn finish(self) -> Spec {
        let mut row = self.spec;
        assert!(!row.name.is_empty(), "a spec needs a name");
        assert!(row.arity != 0, "a spec needs .arity(…)");
        assert!(!row.since.is_empty(), "a spec needs .since(…)");
        assert!(!row.complexity.is_empty(), "a spec needs .complexity(…)");
        assert!(!row.summary.is_empty(), "a spec needs .summary(…)");
        assert!(
            row.reply.is_some() == row.handler.is_some(),
            "a spec needs .reply(…), unless it is a container"
        );
        assert!(
            row.handler.is_some() || !row.subcommands.is_empty(),
            "a container needs subcommands"
        );
        assert!(
            row.flags & (WRITE | READONLY) != WRITE | READONLY,
            "a command cannot be both WRITE and READONLY"
        );
        assert!(row.flags & MOVABLEKEYS == 0, "MOVABLEKEYS is derived");
        match self.group {
            Some(group) => row.group = group,
            None => panic!("a spec needs .group(…)"),
        }

        let (legacy, movable) = derive_legacy_keys(row.key_specs);
        row.legacy_keys = legacy;
        assert!(
            row.key_finder.is_some() || !needs_finder(row.key_specs),
            "an unknown, incomplete or variable key spec needs .key_finder(…)"
        );
        if movable {
            row.flags |= MOVABLEKEYS;
        }
        row.single_key = derive_single_key(row.key_specs);
        row.all_keys = derive_all_keys(row.key_specs);

        // The audit rule depends on the categories, so they are derived first.
        row.categories |= derive_categories(&row, self.exact_categories);
        row.all_shards |= matches!(row.group, CommandGroup::Server | CommandGroup::Cluster);
        row.multi = multi_rule(&row, self.multi);
        row.gateway = gateway_rule(&row, self.gateway);
        row.audit = audit_rule(&row);
        row.is_plain = is_plain(&row);
        row.prefetch_depth = match row.group {
            CommandGroup::List => PrefetchDepth::ListEnds,
            CommandGroup::Set => PrefetchDepth::Member,
            _ => PrefetchDepth::Entry,
        };
        if row.has(NO_AUTH) {
            row.sentinel = SentinelRule::Discovery;
        }

        check_rules(&row);
        row
    }
}

const fn is_plain(row: &Spec) -> bool {
    use CommandGroup::{
        Bitmap, Generic, Geo, Hash, HyperLogLog, List, Set, SortedSet, Stream, String,
    };
    let is_of_data = matches!(
        row.group,
        Generic | String | Bitmap | List | Hash | Set | SortedSet | Stream | Geo | HyperLogLog
    );
    is_of_data
        && row.has_keys()
        && matches!(row.multi, MultiRule::Queue)
        && matches!(row.audit, AuditRule::Never)
}

const fn multi_rule(row: &Spec, given: Option<MultiRule>) -> MultiRule {
    let is_required = matches!(row.group, CommandGroup::Transactions);
    match given {
        Some(rule) => rule,
        None if is_required => panic!("a command on transactions needs .multi(…)"),
        None => MultiRule::Queue,
    }
}

/// A row can choose how it is audited, but cannot opt out.
const fn audit_rule(row: &Spec) -> AuditRule {
    if !matches!(row.audit, AuditRule::Never) {
        row.audit
    } else if row.has(ADMIN) || row.has(WRITE) && !row.has_keys() {
        AuditRule::Always
    } else if row.has(WRITE) && row.categories & category::DANGEROUS != 0 {
        AuditRule::Limited
    } else {
        AuditRule::Never
    }
}

const fn gateway_rule(row: &Spec, given: Option<GatewayRule>) -> GatewayRule {
    if let Some(rule) = given {
        return rule;
    }
    if row.handler.is_none() {
        return GatewayRule::Shared;
    }
    assert!(
        row.has_routing_args(),
        "a command without keys needs .gateway(…)"
    );
    assert!(
        !contains(row.tips, "request_policy:multi_shard"),
        "a command on keys of several slots needs .gateway(…)"
    );
    GatewayRule::SlotOwner
}

/// Panics if an attribute that other modules rely on is missing.
const fn check_rules(row: &Spec) {
    assert!(
        row.blocking.is_some() == row.has(BLOCKING),
        "BLOCKING and .blocking(…) go together"
    );
    let runs_script = matches!(row.group, CommandGroup::Scripting) && row.has_keys();
    assert!(
        row.script.is_some() == runs_script,
        "a command that runs a script needs .script(…)"
    );
    assert!(
        row.hidden_keys.is_some() == has_unknown_keys(row.key_specs),
        "an unknown key spec needs .hidden_keys(…)"
    );
    assert!(
        row.secret_args.is_some() || !has_password(row.args),
        "an argument named password needs .secret_args(…)"
    );
}

const fn has_unknown_keys(specs: &[KeySpec]) -> bool {
    let mut at = 0;
    while at < specs.len() {
        if matches!(specs[at].begin_search, BeginSearch::Unknown) {
            return true;
        }
        at += 1;
    }
    false
}

const fn has_password(args: &[Arg]) -> bool {
    let mut at = 0;
    while at < args.len() {
        if is_same(args[at].name, "password") || has_password(args[at].args) {
            return true;
        }
        at += 1;
    }
    false
}

const fn contains(texts: &[&str], wanted: &str) -> bool {
    let mut at = 0;
    while at < texts.len() {
        if is_same(texts[at], wanted) {
            return true;
        }
        at += 1;
    }
    false
}

/// Compares texts, because `==` is not available in constants.
const fn is_same(a: &str, b: &str) -> bool {
    let a = a.as_bytes();
    let b = b.as_bytes();
    let mut at = 0;
    while at < a.len() && at < b.len() && a[at] == b[at] {
        at += 1;
    }
    at == a.len() && at == b.len()
}

const NO_LEGACY_KEYS: LegacyKeys = LegacyKeys {
    first: 0,
    last: 0,
    step: 0,
};

/// Returns whether key specs alone cannot find all keys or their flags.
const fn needs_finder(specs: &[KeySpec]) -> bool {
    let mut at = 0;
    while at < specs.len() {
        if matches!(specs[at].begin_search, BeginSearch::Unknown)
            || matches!(specs[at].find_keys, FindKeys::Unknown)
            || specs[at].has(INCOMPLETE)
            || specs[at].has(VARIABLE_FLAGS)
        {
            return true;
        }
        at += 1;
    }
    false
}

/// Derives first, last and step by Redis's rules, and whether they miss keys.
///
/// A single ordinary range is taken as it is. Of several specs, adjacent ranges of step 1 are
/// joined. Anything else makes the keys movable.
const fn derive_legacy_keys(specs: &[KeySpec]) -> (LegacyKeys, bool) {
    if specs.len() == 1
        && let BeginSearch::Index(first) = specs[0].begin_search
        && let FindKeys::Range { last_key, step, .. } = specs[0].find_keys
    {
        let last = absolute(first, last_key);
        return (LegacyKeys { first, last, step }, specs[0].has(INCOMPLETE));
    }

    let mut movable = false;
    let mut joined = NO_LEGACY_KEYS;
    let mut at = 0;
    while at < specs.len() {
        let spec = &specs[at];
        at += 1;

        let BeginSearch::Index(first) = spec.begin_search else {
            movable = true;
            continue;
        };
        let FindKeys::Range {
            last_key, step: 1, ..
        } = spec.find_keys
        else {
            movable = true;
            continue;
        };
        if joined.step != 0 && joined.last != first - 1 {
            movable = true;
            continue;
        }

        movable |= spec.has(INCOMPLETE);
        if joined.step == 0 {
            joined.first = first;
        }
        joined.last = absolute(first, last_key);
        joined.step = 1;
    }
    (joined, movable)
}

/// Converts a last key relative to `first` to a position. A negative one already counts from the
/// end.
const fn absolute(first: i32, last_key: i32) -> i32 {
    if last_key >= 0 {
        first + last_key
    } else {
        last_key
    }
}

const fn derive_single_key(specs: &[KeySpec]) -> usize {
    if specs.len() == 1
        && !specs[0].has(NOT_KEY)
        && !specs[0].has(INCOMPLETE)
        && let BeginSearch::Index(first) = specs[0].begin_search
        && let FindKeys::Range { last_key: 0, .. } = specs[0].find_keys
        && first > 0
    {
        return first as usize;
    }
    0
}

const fn derive_all_keys(specs: &[KeySpec]) -> bool {
    specs.len() == 1
        && !specs[0].has(NOT_KEY)
        && !specs[0].has(INCOMPLETE)
        && matches!(specs[0].begin_search, BeginSearch::Index(1))
        && matches!(
            specs[0].find_keys,
            FindKeys::Range {
                last_key: -1,
                step: 1,
                limit: 0 | 1
            }
        )
}

const fn derive_categories(row: &Spec, exact: bool) -> Categories {
    let mut found = row.categories;
    if !exact && row.handler.is_some() {
        found |= row.group.category();
    }

    if row.has(WRITE) {
        found |= category::WRITE;
    }
    if row.has(READONLY) && found & category::SCRIPTING == 0 {
        found |= category::READ;
    }
    if row.has(ADMIN) {
        found |= category::ADMIN | category::DANGEROUS;
    }
    if row.has(PUBSUB) {
        found |= category::PUBSUB;
    }
    if row.has(FAST) {
        found |= category::FAST;
    }
    if row.has(BLOCKING) {
        found |= category::BLOCKING;
    }

    if found & category::FAST == 0 {
        found |= category::SLOW;
    }
    found
}
