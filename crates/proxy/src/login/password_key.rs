//! The key with which cached passwords are encrypted in memory.
//!
//! It is stored in a pipe, because pipe buffers are kernel memory and are never swapped out.

use std::io::{Error, PipeReader, PipeWriter, Read, Result, Write};

use quorate_types::Secret;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use zeroize::Zeroizing;

const KEY_BYTES: usize = 32;

pub(super) struct PasswordKey {
    reader: PipeReader,
    writer: PipeWriter,
}

impl PasswordKey {
    pub(super) fn generate() -> Result<Self> {
        let (reader, mut writer) = std::io::pipe()?;
        let mut key = Zeroizing::new([0; KEY_BYTES]);
        let filled = SystemRandom::new().fill(&mut *key);
        filled.map_err(|_| Error::other("the system provides no random numbers"))?;
        writer.write_all(&*key)?;
        Ok(Self { reader, writer })
    }

    fn load(&mut self) -> Option<LessSafeKey> {
        let mut key = Zeroizing::new([0; KEY_BYTES]);
        self.reader.read_exact(&mut *key).ok()?;
        self.writer.write_all(&*key).ok()?;
        let key = UnboundKey::new(&CHACHA20_POLY1305, &*key);
        key.ok().map(LessSafeKey::new)
    }

    /// Each `number` may be used for only one password.
    pub(super) fn seal(&mut self, number: u64, password: &str) -> Option<Vec<u8>> {
        let key = self.load()?;
        // A reallocation would leave a copy of the password in freed memory.
        let mut text = Vec::with_capacity(password.len() + CHACHA20_POLY1305.tag_len());
        text.extend_from_slice(password.as_bytes());
        let sealed = key.seal_in_place_append_tag(nonce(number), Aad::empty(), &mut text);
        sealed.ok().map(|()| text)
    }

    pub(super) fn open(&mut self, number: u64, sealed: &[u8]) -> Option<Secret> {
        let (key, mut text) = (self.load()?, Zeroizing::new(sealed.to_vec()));
        let password = key
            .open_in_place(nonce(number), Aad::empty(), &mut text)
            .ok()?;
        Some(Secret::new(str::from_utf8(password).ok()?.to_owned()))
    }
}

fn nonce(number: u64) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[..size_of::<u64>()].copy_from_slice(&number.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}
