//! Command table: finds the command of a request by name.
//!
//! [`install`] builds it from the specs of all families, which only `command::families` knows. A
//! lookup neither allocates nor locks, and compares at most three machine words. [`Command::id`] is
//! a dense index, also for subcommands, so per-command statistics are arrays.

use std::fmt::Write;
use std::sync::OnceLock;

use crate::core::context::Cx;
use crate::core::spec::{Handler, Spec};
use larder_resp::args::Args;
use larder_resp::error::Error;

/// Longest name of a command or subcommand: three machine words.
const NAME_MAX: usize = 24;

/// A command or subcommand in the table.
pub struct Command {
    pub spec: &'static Spec,
    /// A container's handler only returns an arity error.
    pub handler: Handler,
    /// Index in the table, below [`CommandTable::count`].
    pub id: usize,
    /// Name for users, such as `get` or `client|kill`.
    pub full_name: String,
    /// ID of a subcommand's container.
    pub parent: Option<usize>,
}

/// All commands and subcommands.
pub struct CommandTable {
    entries: Vec<Command>,
    index: NameIndex,
}

static TABLE: OnceLock<CommandTable> = OnceLock::new();

/// Builds the table from the specs of all families. Later calls return the same table.
///
/// # Panics
/// If two commands share a name, or a name is too long.
pub fn install(families: &[&'static [Spec]]) -> &'static CommandTable {
    TABLE.get_or_init(|| CommandTable::build(families))
}

/// Returns the table of a running server.
///
/// # Panics
/// Before [`install`]. `families::table` installs and returns the table in one step.
#[inline]
pub fn table() -> &'static CommandTable {
    TABLE
        .get()
        .expect("a server installs the command table before it starts")
}

fn push(entries: &mut Vec<Command>, spec: &'static Spec, parent: Option<usize>, full_name: String) {
    entries.push(Command {
        spec,
        handler: spec.handler.unwrap_or(container),
        id: entries.len(),
        full_name,
        parent,
    });
}

/// Handler of containers, which run only with a subcommand.
fn container(_: &mut Cx<'_>, args: Args<'_>) -> Result<(), Error> {
    let name = String::from_utf8_lossy(&args[0]).to_lowercase();
    Err(Error::wrong_arity(name))
}

impl CommandTable {
    fn build(families: &[&'static [Spec]]) -> Self {
        let mut entries = Vec::new();
        for spec in families.iter().copied().flatten() {
            let parent = entries.len();
            push(&mut entries, spec, None, spec.name.to_owned());
            for sub in spec.subcommands {
                let full_name = format!("{}|{}", spec.name, sub.name);
                push(&mut entries, sub, Some(parent), full_name);
            }
        }
        let index = NameIndex::build(&entries);
        Self { entries, index }
    }

    /// Returns the number of commands and subcommands. All IDs are below it.
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    /// Returns all commands by ID. Subcommands follow their container.
    pub fn all(&self) -> &[Command] {
        &self.entries
    }

    /// Returns the commands without subcommands.
    pub fn commands(&self) -> impl Iterator<Item = &Command> {
        self.entries
            .iter()
            .filter(|command| command.parent.is_none())
    }

    /// Returns the subcommands of `command`.
    pub fn subcommands(&self, command: &Command) -> &[Command] {
        let first = command.id + 1;
        &self.entries[first..first + command.spec.subcommands.len()]
    }

    /// Finds a command by name, in any case.
    pub fn find(&self, name: &[u8]) -> Option<&Command> {
        self.find_in(TOP_LEVEL, name)
    }

    /// Finds a subcommand of `parent` by name, in any case.
    pub fn find_subcommand(&self, parent: &Command, name: &[u8]) -> Option<&Command> {
        self.find_in(parent.id as u64, name)
    }

    /// Finds a command by its full name, such as `get` or `client|kill`.
    pub fn find_full(&self, name: &[u8]) -> Option<&Command> {
        let Some(bar) = memchr::memchr(b'|', name) else {
            return self.find(name);
        };
        self.find_subcommand(self.find(&name[..bar])?, &name[bar + 1..])
    }

    fn find_in(&self, scope: u64, name: &[u8]) -> Option<&Command> {
        let id = self.index.find(&PackedName::new(scope, name)?)?;
        Some(&self.entries[id])
    }

    /// Finds the command or subcommand that runs a request.
    ///
    /// # Errors
    /// Unknown command, unknown subcommand or wrong number of arguments, in Redis's words.
    pub fn resolve(&'static self, args: Args<'_>) -> Result<&'static Command, Error> {
        let command = self.resolve_name(args)?;
        if command.spec.accepts(args.len()) {
            Ok(command)
        } else {
            Err(Error::wrong_arity(command.full_name.as_str()))
        }
    }

    /// As [`resolve`](Self::resolve), but accepts any number of arguments.
    ///
    /// # Errors
    /// Unknown command or unknown subcommand.
    pub fn resolve_name(&'static self, args: Args<'_>) -> Result<&'static Command, Error> {
        let Some(command) = self.find(&args[0]) else {
            return Err(Error::unknown_command(args));
        };
        if command.spec.subcommands.is_empty() || args.len() == 1 {
            return Ok(command);
        }
        let subcommand = self.find_subcommand(command, &args[1]);
        subcommand.ok_or_else(|| Error::unknown_subcommand(command.spec.name, &args[1]))
    }
}

/// The commands of recent requests, by their names as typed and their numbers of arguments. Clients
/// repeat few commands, and finding one here takes a third of a lookup in the table.
pub struct RecentCommands([(PackedName, Option<&'static Command>); 1 << RECENT_BITS]);

const RECENT_BITS: u32 = 6;

impl Default for RecentCommands {
    fn default() -> Self {
        Self([(FREE, None); _])
    }
}

impl RecentCommands {
    /// The command of a request, if one like it was [resolved](Self::resolve) recently.
    #[inline(always)]
    pub fn find(&self, args: &Args<'_>) -> Option<&'static Command> {
        let name = PackedName::as_typed(args.len() as u64, &args[0])?;
        let (known, command) = &self.0[name.recent_place()];
        command.filter(|_| known.equals(&name))
    }

    /// As [`CommandTable::resolve`], in the table of a running server.
    ///
    /// # Errors
    /// As [`CommandTable::resolve`].
    #[inline(always)]
    pub fn resolve(&mut self, args: &Args<'_>) -> Result<&'static Command, Error> {
        self.find(args).map_or_else(|| self.look_up(*args), Ok)
    }

    fn look_up(&mut self, args: Args<'_>) -> Result<&'static Command, Error> {
        let command = table().resolve(args)?;
        // A container's subcommand depends on the next argument, so it is not cached.
        if command.parent.is_none()
            && command.spec.subcommands.is_empty()
            && let Some(name) = PackedName::as_typed(args.len() as u64, &args[0])
        {
            self.0[name.recent_place()] = (name, Some(command));
        }
        Ok(command)
    }
}

/// 2^64 divided by the golden ratio, which spreads a word over the high bits of a product.
const ODD: u64 = 0x9E37_79B9_7F4A_7C15;
const TOP_LEVEL: u64 = u64::MAX;

/// A name in three words, with its scope. In the index, that is [`TOP_LEVEL`] or the container's
/// ID. Different names or scopes never pack to the same words.
#[derive(Clone, Copy)]
struct PackedName {
    words: [u64; 3],
    /// Scope and length of the name; 0 marks an empty slot of the index.
    tag: u64,
}

const FREE: PackedName = PackedName {
    words: [0; 3],
    tag: 0,
};

impl PackedName {
    /// As [`Self::as_typed`], in lower case.
    fn new(scope: u64, name: &[u8]) -> Option<Self> {
        let mut packed = Self::as_typed(scope, name)?;
        packed.words = packed.words.map(lower);
        Some(packed)
    }

    /// Returns `None` for names that no command can have: empty ones, and those longer than
    /// [`NAME_MAX`].
    #[inline(always)]
    fn as_typed(scope: u64, name: &[u8]) -> Option<Self> {
        let words = match name.len() {
            1..=3 => [
                u64::from(name[0])
                    | u64::from(name[name.len() / 2]) << 8
                    | u64::from(name[name.len() - 1]) << 16,
                0,
                0,
            ],
            4..=7 => [
                u64::from(u32::from_le_bytes(*name.first_chunk()?))
                    | u64::from(u32::from_le_bytes(*name.last_chunk()?)) << 32,
                0,
                0,
            ],
            8..=16 => [word(name.first_chunk()?), word(name.last_chunk()?), 0],
            17..=NAME_MAX => [
                word(name.first_chunk()?),
                word(name[8..].first_chunk()?),
                word(name.last_chunk()?),
            ],
            _ => return None,
        };
        Some(Self {
            words,
            tag: scope << 8 | name.len() as u64,
        })
    }

    /// A derived comparison would take the words through memory, and wait for them there.
    #[inline(always)]
    fn equals(&self, other: &Self) -> bool {
        let [first, second, third] = [0, 1, 2].map(|at| self.words[at] ^ other.words[at]);
        first | second | third | (self.tag ^ other.tag) == 0
    }

    /// The place of the name among the [`RecentCommands`].
    #[inline(always)]
    fn recent_place(&self) -> usize {
        ((self.words[0] ^ self.tag).wrapping_mul(ODD) >> (u64::BITS - RECENT_BITS)) as usize
    }

    fn hash(&self) -> u64 {
        let mixed = self.words[0]
            ^ self.words[1].rotate_left(23)
            ^ self.words[2].rotate_left(41)
            ^ self.tag.rotate_left(11);
        let product = mixed.wrapping_mul(ODD);
        product ^ product >> 32
    }
}

fn word(bytes: &[u8; 8]) -> u64 {
    u64::from_le_bytes(*bytes)
}

/// Converts eight bytes to ASCII lower case at once.
fn lower(word: u64) -> u64 {
    const ONES: u64 = 0x0101_0101_0101_0101;
    const HIGH: u64 = 0x80 * ONES;
    // With the top bits cleared, no byte carries into the next. A sum's top bit then shows that the
    // byte is past the bound.
    let low_bits = word & !HIGH;
    let from_a = low_bits + (0x80 - u64::from(b'A')) * ONES;
    let past_z = low_bits + (0x7F - u64::from(b'Z')) * ONES;
    let upper = from_a & !past_z & !word & HIGH;
    word | upper >> 2
}

/// Immutable hash table with linear probing, at most a quarter full.
struct NameIndex {
    slots: Vec<(PackedName, usize)>,
}

impl NameIndex {
    /// # Panics
    /// At startup, if two commands share a name or a name is too long.
    fn build(entries: &[Command]) -> Self {
        let capacity = (entries.len() * 4).next_power_of_two();
        let mut index = Self {
            slots: vec![(FREE, 0); capacity],
        };
        for command in entries {
            let scope = command.parent.map_or(TOP_LEVEL, |id| id as u64);
            let Some(key) = PackedName::new(scope, command.spec.name.as_bytes()) else {
                panic!("command name '{}' is empty or too long", command.full_name);
            };
            let (slot, taken) = index.probe(&key);
            assert!(!taken, "two commands are named '{}'", command.full_name);
            index.slots[slot] = (key, command.id);
        }
        index
    }

    fn find(&self, key: &PackedName) -> Option<usize> {
        let (slot, taken) = self.probe(key);
        taken.then(|| self.slots[slot].1)
    }

    /// Returns the slot that holds `key` (true), or the empty slot for it (false).
    fn probe(&self, key: &PackedName) -> (usize, bool) {
        let mask = self.slots.len() - 1;
        let mut at = key.hash() as usize & mask;
        loop {
            let held = &self.slots[at].0;
            if held.equals(key) {
                return (at, true);
            }
            if held.tag == 0 {
                return (at, false);
            }
            at = (at + 1) & mask;
        }
    }
}

impl Command {
    /// Formats the syntax line, such as `SET key value [NX | XX]`. `None` for a container.
    pub fn syntax(&self) -> Option<String> {
        self.spec.handler?;
        let mut line = self.full_name.replace('|', " ").to_ascii_uppercase();
        for arg in self.spec.args {
            let _ = write!(line, " {}", arg.syntax());
        }
        Some(line)
    }
}
