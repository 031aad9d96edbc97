//! Detects whether the store's directory is a copy, by means of a file that contains its own
//! creation time.
//!
//! Copying creates new files, and no tool can set a creation time, so the contents of a copy no
//! longer match. Renaming the directory preserves the creation time. So does an image of the file
//! system or disk, which is therefore not detected. Inode numbers would detect no more cases, and
//! some file systems change them.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::time::UNIX_EPOCH;

use super::failure::Failure;
use super::frame::{Kind, seal, unseal};

const NAME: &str = "birth";

/// Returns whether the directory is a copy. Creates the detection file if it is missing, because
/// the store is then new or from an earlier version.
pub(super) fn is_copy(dir: &Path) -> Result<bool, Failure> {
    let path = dir.join(NAME);
    let value = match fs::read(&path) {
        Ok(value) => value,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            write(dir)?;
            return Ok(false);
        }
        Err(error) => return Err(error.into()),
    };
    let said = unseal(NAME.as_bytes(), &value)?.payload;
    let made = made(&path)?;
    // Not every file system records creation times.
    Ok(!said.is_empty() && !made.is_empty() && said != made)
}

/// Marks the directory as an original, by writing a new detection file.
pub(super) fn write(dir: &Path) -> Result<(), Failure> {
    let fresh = dir.join("birth.new");
    let mut file = File::create(&fresh)?;
    file.write_all(&seal(NAME.as_bytes(), Kind::Whole, 0, &made(&fresh)?))?;
    finish(dir, &file)
}

/// Marks the directory as a copy, by writing a creation time that can never match.
pub(super) fn write_of_another(dir: &Path) -> Result<(), Failure> {
    let mut file = File::create(dir.join("birth.new"))?;
    file.write_all(&seal(NAME.as_bytes(), Kind::Whole, 0, &[0]))?;
    finish(dir, &file)
}

fn finish(dir: &Path, file: &File) -> Result<(), Failure> {
    file.sync_all()?;
    fs::rename(dir.join("birth.new"), dir.join(NAME))?;
    File::open(dir)?.sync_all()?;
    Ok(())
}

/// Returns the file's creation time as big-endian Unix nanoseconds, or no bytes if the file system
/// does not record it.
fn made(path: &Path) -> Result<Vec<u8>, Failure> {
    let made = fs::metadata(path)?.created().ok();
    let made = made.and_then(|made| made.duration_since(UNIX_EPOCH).ok());
    let made = made.filter(|made| !made.is_zero());
    Ok(made.map_or_else(Vec::new, |made| made.as_nanos().to_be_bytes().to_vec()))
}
