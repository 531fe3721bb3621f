//! The items of an RDB file. A key includes the optional fields before it.

use std::borrow::Cow;

use crate::skip;
use larder_store::snapshot::records::{ATTRIBUTES_FIELD, KeyMeta, put_attributes};
use larder_store::string_attributes::Attributes;
use larder_store::value::rdb::{MalformedValue, RdbReader, opcode};
use larder_stored::format::{NewerVersion, RESTART_FILE};

/// Length of the magic word and the version at the start of a file.
pub const HEADER_BYTES: usize = 9;
/// The header of a restart file. Redis and Valkey refuse it before they load any key.
pub const RESTART_HEADER: &[u8; HEADER_BYTES] = b"LARDER002";
const _: () = assert!((RESTART_HEADER[8] - b'0') as u16 == RESTART_FILE.version);
/// First version with a checksum at the end of the file.
const CHECKSUM_VERSION: u16 = 5;

/// The RDB format of a file. The reader accepts a newer RDB version until it meets an unknown
/// opcode or type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Format {
    pub vendor: Vendor,
    pub has_checksum: bool,
}

/// The program that defines the type numbers of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vendor {
    /// Also Valkey before 9.
    Redis,
    Valkey,
    /// A restart file, or a section of a file for either of them. It is readable without the
    /// header.
    Larder,
}

impl Format {
    /// The format of Larder's own files.
    pub const OWN: Self = Self {
        vendor: Vendor::Larder,
        has_checksum: true,
    };

    /// Parses the first [`HEADER_BYTES`] of a file.
    ///
    /// # Errors
    /// The bytes are not the header of an RDB file, or are that of a later restart file.
    pub fn parse(header: &[u8]) -> Result<Self, FormatError> {
        let number = |digits| str::from_utf8(digits).ok()?.parse::<u16>().ok();
        if let Some(version) = header.strip_prefix(b"LARDER").and_then(number) {
            RESTART_FILE.check(version)?;
            return Ok(Self::OWN);
        }

        let redis = header.strip_prefix(b"REDIS");
        let valkey = header.strip_prefix(b"VALKEY");
        let version = redis.or(valkey).and_then(number);
        let version = version
            .filter(|version| *version > 0)
            .ok_or(FormatError::NotRdb)?;
        let vendor = if valkey.is_some() {
            Vendor::Valkey
        } else {
            Vendor::Redis
        };
        Ok(Self {
            vendor,
            has_checksum: version >= CHECKSUM_VERSION,
        })
    }
}

/// A key with its encoded value.
#[derive(Debug, PartialEq, Eq)]
pub struct KeyRecord<'a> {
    pub meta: KeyMeta<'a>,
    pub name: Cow<'a, [u8]>,
    /// Type byte of the value.
    pub kind: u8,
    pub body: &'a [u8],
}

impl KeyRecord<'_> {
    /// The key's DUMP payload without its footer.
    pub fn dump_body(&self) -> Vec<u8> {
        let mut body = [&[self.kind], self.body].concat();
        put_attributes(&mut body, self.meta.attributes);
        body
    }
}

/// One item of a file.
#[derive(Debug, PartialEq, Eq)]
pub enum Item<'a> {
    Key(KeyRecord<'a>),
    /// The following keys belong to this database.
    SelectDb(u64),
    /// The source of a function library.
    Function(Cow<'a, [u8]>),
    /// An auxiliary field: name and value.
    Aux(Cow<'a, [u8]>, Cow<'a, [u8]>),
    /// A key of a type that Larder lacks, with the name of this type.
    Unsupported(String),
    /// Sizes that help Redis to allocate its tables, or a module's data that belongs to no key.
    Ignored,
    /// The end of the items. The checksum follows.
    End,
}

/// Reason why bytes cannot be read. The items before them are valid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("it is not in RDB format")]
    NotRdb,
    #[error(transparent)]
    Newer(#[from] NewerVersion),
    /// The bytes end within an item.
    #[error("it ends too early")]
    Truncated,
    #[error("it has a malformed item")]
    Malformed,
    /// The length of an item with this first byte is unknown, so the reader cannot skip it.
    #[error("it has an item of the unknown RDB type {0}")]
    UnknownType(u8),
    /// An item is longer than this number of bytes.
    #[error("it has a value of more than {0} bytes")]
    TooLong(usize),
    #[error("its checksum is wrong")]
    Checksum,
}

impl From<MalformedValue> for FormatError {
    fn from(_: MalformedValue) -> Self {
        Self::Malformed
    }
}

/// Parses the item at the start of `bytes`, and returns its length. It does not validate the value
/// of a key.
///
/// # Errors
/// [`FormatError::Truncated`] if more bytes may complete the item.
pub fn parse(bytes: &[u8], format: Format) -> Result<(Item<'_>, usize), FormatError> {
    let mut reader = RdbReader::new(bytes);
    let mut item = read_head(&mut reader, format)?;
    if let Item::Key(key) = &mut item {
        let body = reader.rest();
        match skip_value(&mut reader, key.kind)? {
            Some(type_name) => item = Item::Unsupported(type_name),
            None => key.body = &body[..body.len() - reader.left()],
        }
    }
    Ok((item, bytes.len() - reader.left()))
}

/// Reads an item, but not the value of a key, whose `body` stays empty.
pub(super) fn read_head<'a>(
    reader: &mut RdbReader<'a>,
    format: Format,
) -> Result<Item<'a>, FormatError> {
    read_item(reader, format).map_err(|error| cause(reader, error))
}

/// Skips the value of a key. Returns the name of its type if Larder lacks that type.
pub(super) fn skip_value(
    reader: &mut RdbReader<'_>,
    kind: u8,
) -> Result<Option<String>, FormatError> {
    skip::value(reader, kind).map_err(|error| cause(reader, error.into()))
}

fn cause(reader: &RdbReader<'_>, error: FormatError) -> FormatError {
    if reader.is_truncated() {
        FormatError::Truncated
    } else {
        error
    }
}

fn read_item<'a>(reader: &mut RdbReader<'a>, format: Format) -> Result<Item<'a>, FormatError> {
    let mut meta = KeyMeta::default();
    loop {
        match reader.byte()? {
            // A negative time lies in the past.
            opcode::EXPIRY_MS => {
                meta.expires_at_ms = Some(reader.ms()?.cast_signed().max(0).cast_unsigned())
            }
            opcode::EXPIRY_SECONDS => {
                let seconds = u32::from_le_bytes(reader.array()?);
                meta.expires_at_ms = Some(u64::from(seconds) * 1000);
            }
            opcode::IDLE => meta.idle_seconds = reader.number()?,
            opcode::FREQUENCY => meta.counter = Some(reader.byte()?),
            opcode::RAW if format.vendor == Vendor::Larder => meta.raw = true,
            opcode::ACCESSED_MS if format.vendor == Vendor::Larder => {
                meta.accessed_ms = Some(reader.ms()?)
            }
            opcode::SELECT_DB => return Ok(Item::SelectDb(reader.number()?)),
            opcode::FUNCTION => return Ok(Item::Function(reader.string()?)),
            opcode::AUX => match reader.string()? {
                name if name == ATTRIBUTES_FIELD => meta.attributes = read_attributes(reader)?,
                name => return Ok(Item::Aux(name, reader.string()?)),
            },
            opcode::RESIZE_DB => return Ok(skip::numbers(reader, 2).map(|()| Item::Ignored)?),
            opcode::SLOT_INFO => return Ok(skip::numbers(reader, 3).map(|()| Item::Ignored)?),
            opcode::MODULE_AUX => return Ok(skip::module_value(reader).map(|_| Item::Ignored)?),
            opcode::END => return Ok(Item::End),
            kind if skip::is_known(kind, format.vendor) => {
                return Ok(Item::Key(KeyRecord {
                    meta,
                    name: reader.string()?,
                    kind,
                    body: &[],
                }));
            }
            kind => return Err(FormatError::UnknownType(kind)),
        }
    }
}

/// Reads the value of the auxiliary field [`ATTRIBUTES_FIELD`].
pub(super) fn read_attributes<'a>(
    reader: &mut RdbReader<'a>,
) -> Result<Attributes<'a>, MalformedValue> {
    let Cow::Borrowed(bytes) = reader.string()? else {
        return Err(MalformedValue);
    };
    Attributes::parse(bytes).ok_or(MalformedValue)
}
