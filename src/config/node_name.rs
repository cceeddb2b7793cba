//! The name that a data directory has in its cluster. The others know a node by it and count on what it has promised, so it goes with
//! the data and not with the machine.
//!
//! The file has one line: the name, a space, and the name's CRC-32C in hexadecimal.

use std::path::Path;

/// The file's name.
pub const NAME_FILE: &str = "name";

/// What that file says of a node with this name.
#[must_use]
pub fn name_note(name: &str) -> String {
    format!("{name} {:08x}\n", crc32c::crc32c(name.as_bytes()))
}

/// The name in a data directory; none without the file.
///
/// # Errors
///
/// When the file cannot be read, or is damaged.
pub fn noted_name(data_dir: &Path) -> std::io::Result<Option<String>> {
    let text = match std::fs::read_to_string(data_dir.join(NAME_FILE)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    let name = text.rsplit_once(' ').map(|(name, _)| name).filter(|name| name_note(name) == text);
    name.map(|name| Some(name.to_owned())).ok_or_else(|| std::io::Error::other("it is damaged"))
}
