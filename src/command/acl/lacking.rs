//! Commands and categories of Redis 8.8 and Valkey 9.1 that Larder lacks. Their ACL files name
//! them, and a rule about a missing command changes nothing. All other unknown names are errors, so
//! that a typing mistake cannot leave a command allowed.

/// Commands, subcommands and categories, separated by spaces. A test compares them with both
/// servers.
pub const NAMES: &str = "\
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop arring \
    arscan arseek arset \
    vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim \
    xackdel xcfgset xdelex xidmprecord xnack \
    clusterscan commandlog failover sflush trimslots \
    cluster|cancelslotmigrations cluster|flushslot cluster|migrateslots cluster|migration cluster|syncslots \
    hotkeys|start hotkeys|stop module|load module|loadex module|unload script|show \
    @array @bloom @cms @cuckoo @json @search @tdigest @timeseries @topk";

/// The modules of Redis 8 and Valkey 9. Their commands begin with the name and a dot, as `json.get`
/// does.
const MODULES: [&str; 11] = [
    "_ft",
    "bf",
    "cf",
    "cms",
    "ft",
    "json",
    "search",
    "tdigest",
    "timeseries",
    "topk",
    "ts",
];

/// Whether the name in a rule, in lower case and without its sign, is one that only Redis or Valkey
/// has.
pub(super) fn is_lacking(name: &str) -> bool {
    let command = name.split('|').next().unwrap_or(name);
    command
        .split_once('.')
        .is_some_and(|(module, _)| MODULES.contains(&module))
        || NAMES
            .split(' ')
            .any(|lacking| lacking == name || lacking == command)
}
