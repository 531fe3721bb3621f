//! Argument tree of a command, for COMMAND DOCS and syntax lines. It does not parse requests.

/// Argument types of COMMAND DOCS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArgType {
    String,
    Integer,
    Double,
    Key,
    Pattern,
    UnixTime,
    /// A token without a value.
    PureToken,
    /// Exactly one of the sub-arguments.
    OneOf,
    /// All sub-arguments, in order.
    Block,
}

impl ArgType {
    /// Returns the name that COMMAND DOCS prints.
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Integer => "integer",
            Self::Double => "double",
            Self::Key => "key",
            Self::Pattern => "pattern",
            Self::UnixTime => "unix-time",
            Self::PureToken => "pure-token",
            Self::OneOf => "oneof",
            Self::Block => "block",
        }
    }
}

/// An argument in a command's tree.
#[derive(Clone, Copy, Debug)]
pub struct Arg {
    /// Lower case.
    pub name: &'static str,
    pub kind: ArgType,
    /// Text for syntax lines, if not the name.
    pub display: &'static str,
    /// Index of the key spec that finds this key.
    pub key_spec_index: Option<usize>,
    /// Keyword before the argument, upper case.
    pub token: &'static str,
    pub summary: &'static str,
    /// Version that added the argument, if later than the command's.
    pub since: &'static str,
    pub optional: bool,
    pub multiple: bool,
    /// The token repeats with each value.
    pub multiple_token: bool,
    /// Sub-arguments of a `OneOf` or `Block`.
    pub args: &'static [Arg],
}

impl Arg {
    const fn new(name: &'static str, kind: ArgType) -> Self {
        Self {
            name,
            kind,
            display: "",
            key_spec_index: None,
            token: "",
            summary: "",
            since: "",
            optional: false,
            multiple: false,
            multiple_token: false,
            args: &[],
        }
    }

    /// Accepts any bytes.
    pub const fn string(name: &'static str) -> Self {
        Self::new(name, ArgType::String)
    }

    /// Accepts a 64-bit integer.
    pub const fn integer(name: &'static str) -> Self {
        Self::new(name, ArgType::Integer)
    }

    /// Accepts a floating-point number.
    pub(crate) const fn double(name: &'static str) -> Self {
        Self::new(name, ArgType::Double)
    }

    /// Accepts a key, found by the key spec with index `key_spec_index`.
    pub const fn key(name: &'static str, key_spec_index: usize) -> Self {
        let mut arg = Self::new(name, ArgType::Key);
        arg.key_spec_index = Some(key_spec_index);
        arg
    }

    /// Accepts a glob pattern.
    pub(crate) const fn pattern(name: &'static str) -> Self {
        Self::new(name, ArgType::Pattern)
    }

    /// Accepts a Unix timestamp.
    pub(crate) const fn unix_time(name: &'static str) -> Self {
        Self::new(name, ArgType::UnixTime)
    }

    /// A keyword without a value, such as `Arg::flag("nx", "NX")`.
    pub const fn flag(name: &'static str, token: &'static str) -> Self {
        Self::new(name, ArgType::PureToken).token(token)
    }

    /// Accepts exactly one of `args`.
    pub(crate) const fn one_of(name: &'static str, args: &'static [Arg]) -> Self {
        let mut arg = Self::new(name, ArgType::OneOf);
        arg.args = args;
        arg
    }

    /// Accepts all of `args`, in order.
    pub const fn block(name: &'static str, args: &'static [Arg]) -> Self {
        let mut arg = Self::new(name, ArgType::Block);
        arg.args = args;
        arg
    }

    /// Sets the keyword before the argument.
    pub const fn token(mut self, token: &'static str) -> Self {
        self.token = token;
        self
    }

    /// Sets the text for syntax lines, instead of the name.
    pub const fn display(mut self, display: &'static str) -> Self {
        self.display = display;
        self
    }

    /// Sets a remark that COMMAND DOCS shows for the argument.
    pub const fn summary(mut self, summary: &'static str) -> Self {
        self.summary = summary;
        self
    }

    /// Sets the version that added the argument.
    pub const fn since(mut self, since: &'static str) -> Self {
        self.since = since;
        self
    }

    /// Allows requests without the argument.
    pub(crate) const fn optional(mut self) -> Self {
        self.optional = true;
        self
    }

    /// Allows repeated values, as `multiple` in COMMAND DOCS.
    pub(crate) const fn multiple(mut self) -> Self {
        self.multiple = true;
        self
    }

    /// Allows several values, each after its token.
    pub(crate) const fn multiple_token(mut self) -> Self {
        self.multiple = true;
        self.multiple_token = true;
        self
    }

    /// Returns the text for syntax lines.
    pub(crate) const fn display_text(&self) -> &'static str {
        if self.display.is_empty() {
            self.name
        } else {
            self.display
        }
    }

    /// Formats the argument for a syntax line: `[EX seconds]`, `key [key ...]`, `<ON | OFF>`.
    pub fn syntax(&self) -> String {
        let parts = |separator: &str| {
            let parts: Vec<String> = self.args.iter().map(Self::syntax).collect();
            parts.join(separator)
        };
        let value = match self.kind {
            ArgType::PureToken => self.token.to_owned(),
            ArgType::Block => parts(" "),
            ArgType::OneOf if self.optional && self.token.is_empty() && !self.multiple => {
                parts(" | ")
            }
            ArgType::OneOf => format!("<{}>", parts(" | ")),
            _ => self.display_text().to_owned(),
        };
        let with_token = if self.token.is_empty() || self.kind == ArgType::PureToken {
            value.clone()
        } else {
            format!("{} {value}", self.token)
        };
        let mut line = with_token.clone();
        if self.multiple {
            let repeated = if self.multiple_token {
                &with_token
            } else {
                &value
            };
            line = format!("{line} [{repeated} ...]");
        }
        if self.optional {
            line = format!("[{line}]");
        }
        line
    }
}
