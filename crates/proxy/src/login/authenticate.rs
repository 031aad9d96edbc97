//! Relays the authentication exchange that follows a client's handshake response.
//!
//! mysqld decides whether the login succeeds. The proxy learns the password along the way where it
//! can, so that the session can later log in to another server.

use std::io::{Error, ErrorKind, Result};
use std::pin::Pin;

use bytes::Bytes;
use quorate_mysql_wire::{AuthSwitch, CACHING_SHA2, Greeting, HandshakeResponse, encrypt_password};
use quorate_net::BoxIo;
use quorate_types::Secret;
use tokio::time::timeout;

use crate::login::Greeted;
use crate::login::key::KEY_WANTED;
use crate::login::passwords::{Passwords, Proof};
use crate::packets::answer::{error_code, without_changes};
use crate::packets::error_packet;
use crate::packets::frames::{HEADER_BYTES, STEP_MAX, packet, read_login, write};
use crate::packets::protocol::{
    AUTH_FAST_OK, CLIENT_SESSION_TRACK, HEADER_AUTH_MORE_DATA, HEADER_ERR, HEADER_OK,
};
use crate::pump::{End, Watch};

/// Follows [`HEADER_AUTH_MORE_DATA`] when the server requests full authentication, which needs the
/// password itself.
const WANTED: u8 = 4;

/// Error codes that are specific to one server and do not indicate a wrong password: too many
/// connections (in total or for this user), `offline_mode`, or the account is locked on this
/// server.
const KEEPS_OUT: [u16; 5] = [1040, 1203, 1226, 3032, 3118];

/// The login data that a session keeps so that it can log in to another server.
#[derive(Clone, Debug)]
pub(crate) struct Account {
    pub(crate) login: HandshakeResponse,
    pub(crate) proof: Proof,
    pub(crate) has_tls: bool,
    /// The connection ID that the session's first server assigned.
    pub(crate) connection: u32,
}

impl Account {
    fn of(greeted: &Greeted) -> Result<Self> {
        let invalid = |error| std::io::Error::new(ErrorKind::InvalidData, error);
        let login = HandshakeResponse::parse(&payload(&greeted.in_the_open())).map_err(invalid)?;
        let greeting = Greeting::parse(&payload(&greeted.greeting)).map_err(invalid)?;
        Ok(Self {
            proof: Proof {
                scramble: greeting.scramble,
                response: login.auth.to_vec(),
            },
            login,
            has_tls: greeted.has_tls,
            connection: greeting.connection_id,
        })
    }

    /// Returns whether the client can be asked for its password. That requires TLS, or a client
    /// library that requests the server's RSA public key automatically.
    fn may_send(&self) -> bool {
        let attributes = &self.login.attributes;
        let name = attributes.iter().find(|(name, _)| name == "_client_name");
        let asks = name.is_some_and(|(_, name)| ["libmariadb", "mysqlnd"].contains(&name.as_str()));
        self.has_tls || asks
    }

    /// Returns whether the password is empty or is in the cache.
    pub(crate) fn is_known(&self, passwords: &Passwords) -> bool {
        self.proof.response.is_empty() || passwords.find(&self.login.user, &self.proof).is_some()
    }
}

/// The result of relaying a client's authentication to a server.
pub(crate) enum Authenticated {
    /// The server accepted the login.
    Session(Account),
    /// The server was lost during authentication, so the login has to be completed elsewhere.
    Unfinished(Unfinished),
    /// The server declined the client for a reason that may not apply to other servers. The error
    /// packet has not been sent to the client.
    KeptOut(Unfinished, Vec<u8>),
    /// The session closed, for example because the server rejected the password.
    Over(End),
}

/// A login in progress, in which the client has sent its credentials and is waiting for the server.
pub(crate) struct Unfinished {
    pub(crate) account: Account,
    /// The client's password, if known. It has been verified against the client's challenge
    /// response.
    pub(crate) password: Option<Secret>,
    /// Whether the client only expects the final OK, because it has received the fast
    /// authentication result or has sent its password.
    awaits_ok: bool,
    is_sha2: bool,
    /// The sequence ID that the client expects on the next packet.
    sequence: u8,
}

impl Unfinished {
    /// Records the client's reply to an authentication packet from the server.
    fn hear(&mut self, frame: &[u8], reply: &[u8]) {
        self.sequence = after(reply);
        if let Ok(switch) = AuthSwitch::parse(&payload(frame)) {
            self.is_sha2 = switch.plugin == CACHING_SHA2;
            self.account.proof.scramble = switch.scramble;
            self.account.proof.response = reply[HEADER_BYTES..].to_vec();
        } else if self.is_sha2 && self.account.has_tls {
            self.password = proved(reply, &self.account.proof);
            self.awaits_ok = true;
        }
    }

    /// Requests full authentication from the client to learn its password, if it uses TLS and has
    /// not sent the password yet.
    pub(crate) async fn ask(&mut self, client: &mut BoxIo, watch: &mut impl Watch) -> Result<()> {
        if self.is_sha2 && self.account.has_tls && !self.awaits_ok {
            let question = packet(self.sequence, &[HEADER_AUTH_MORE_DATA, WANTED]);
            let reply = ask(client, watch, &question).await?;
            self.hear(&question, &reply.ok_or(ErrorKind::UnexpectedEof)?);
        }
        Ok(())
    }

    /// Gives an error packet the sequence ID that the client expects next.
    pub(crate) fn refusal(&self, mut error: Vec<u8>) -> Vec<u8> {
        error[HEADER_BYTES - 1] = self.sequence;
        error
    }

    /// Builds the packets that complete the login for the client, as if the first server had
    /// accepted the password.
    pub(crate) fn end(&self) -> Vec<Vec<u8>> {
        const AUTOCOMMIT: u16 = 2;
        let mut sequence = self.sequence;
        let mut packets = Vec::new();
        if self.is_sha2 && !self.awaits_ok && !self.account.proof.response.is_empty() {
            packets.push(packet(sequence, &[HEADER_AUTH_MORE_DATA, AUTH_FAST_OK]));
            sequence = sequence.wrapping_add(1);
        }
        packets.push(error_packet::ok(sequence, AUTOCOMMIT));
        packets
    }
}

/// Relays the authentication packets between a client and mysqld, and captures the password.
pub(crate) struct Authentication<'a, W, O> {
    pub(crate) client: &'a mut BoxIo,
    pub(crate) server: &'a mut BoxIo,
    pub(crate) watch: &'a mut W,
    pub(crate) passwords: &'a Passwords,
    /// Whether another server could take the client if this one declines it.
    pub(crate) is_one_of_many: bool,
    /// Resolves when the server is known to be lost, which its connection may not reveal.
    pub(crate) lost: Pin<&'a mut O>,
}

impl<W: Watch, O: Future<Output = ()>> Authentication<'_, W, O> {
    /// Forwards the client's handshake response to mysqld, then relays packets until authentication
    /// finishes.
    pub(crate) async fn run(mut self, greeted: &Greeted) -> Result<Authenticated> {
        // If the write fails, the next read reports the server as lost.
        let _ = write(self.server, &greeted.login).await;
        self.watch.passed_to_server(&greeted.in_the_open());
        let account = Account::of(greeted)?;
        let mut login = Unfinished {
            is_sha2: account.login.plugin == CACHING_SHA2,
            account,
            password: None,
            awaits_ok: false,
            sequence: after(&greeted.login),
        };
        loop {
            let Some(mut frame) = self.hear().await else {
                return Ok(Authenticated::Unfinished(login));
            };
            // The client's sequence IDs differ from the server's once the proxy has inserted
            // packets.
            frame[HEADER_BYTES - 1] = login.sequence;
            let (is_sha2, has_tls) = (login.is_sha2, login.account.has_tls);
            if self.answer(&frame, &mut login).await? {
                continue;
            }
            let is_known = || login.account.is_known(self.passwords);
            match frame[HEADER_BYTES..] {
                [HEADER_OK, ..] => {
                    write(self.client, &for_client(&frame, greeted.asked)).await?;
                    self.watch.passed_to_client(&frame);
                    if let Some(password) = &login.password {
                        let user = &login.account.login.user;
                        self.passwords.learn(user, password.expose());
                    }
                    return Ok(Authenticated::Session(login.account));
                }
                [HEADER_ERR, ..] => return self.refuse(login, frame).await,
                [HEADER_AUTH_MORE_DATA, AUTH_FAST_OK]
                    if is_sha2 && (!login.account.may_send() || is_known()) =>
                {
                    self.tell(&frame).await?;
                    login.sequence = after(&frame);
                    login.awaits_ok = true;
                }
                _ => {
                    // After fast authentication mysqld is satisfied, but the proxy still needs the
                    // password.
                    let is_for_port =
                        is_sha2 && frame[HEADER_BYTES..] == [HEADER_AUTH_MORE_DATA, AUTH_FAST_OK];
                    if is_for_port {
                        frame[HEADER_BYTES + 1] = WANTED;
                    }
                    let Some(reply) = ask(self.client, self.watch, &frame).await? else {
                        return Ok(Authenticated::Over(End::ClientClosed));
                    };
                    if is_sha2 && !has_tls && reply[HEADER_BYTES..] == KEY_WANTED {
                        self.decrypt(&reply, &mut login).await?;
                        if !is_for_port {
                            self.encrypt(&reply, &login).await?;
                        }
                        continue;
                    }
                    if !is_for_port {
                        let _ = write(self.server, &reply).await;
                    }
                    login.hear(&frame, &reply);
                    login.awaits_ok |= is_for_port;
                }
            }
        }
    }

    /// Answers mysqld's request for full authentication from the password cache, on behalf of a
    /// client without TLS whose challenge response matches a cached password. Returns false if the
    /// packet is not such a request or the password is not cached.
    async fn answer(&mut self, question: &[u8], login: &mut Unfinished) -> Result<bool> {
        let is_wanted = question[HEADER_BYTES..] == [HEADER_AUTH_MORE_DATA, WANTED];
        if !is_wanted || !login.is_sha2 || login.account.has_tls {
            return Ok(false);
        }
        let (user, proof) = (&login.account.login.user, &login.account.proof);
        let Some(password) = self.passwords.find(user, proof) else {
            return Ok(false);
        };
        login.password = Some(password);
        let wanted = packet(after(question), &KEY_WANTED);
        self.encrypt(&wanted, login).await?;
        let is_right = packet(login.sequence, &[HEADER_AUTH_MORE_DATA, AUTH_FAST_OK]);
        self.tell(&is_right).await?;
        login.sequence = after(&is_right);
        login.awaits_ok = true;
        Ok(true)
    }

    /// Forwards a login error to the client, unless another server may still accept the client.
    async fn refuse(&mut self, login: Unfinished, error: Vec<u8>) -> Result<Authenticated> {
        let code = error_code(&error[HEADER_BYTES..]);
        let keeps_out = code.is_some_and(|code| KEEPS_OUT.contains(&code));
        if self.is_one_of_many && keeps_out {
            return Ok(Authenticated::KeptOut(login, error));
        }
        self.tell(&error).await?;
        Ok(Authenticated::Over(End::ServerClosed))
    }

    /// Sends the proxy's RSA public key to a client that requested the server's, and decrypts the
    /// password in its reply.
    async fn decrypt(&mut self, question: &[u8], login: &mut Unfinished) -> Result<()> {
        let key = &self.passwords.login_key;
        let mut shown = vec![HEADER_AUTH_MORE_DATA];
        shown.extend_from_slice(key.get().await?.public().as_bytes());
        let reply = ask(self.client, self.watch, &packet(after(question), &shown)).await?;
        let reply = reply.ok_or(ErrorKind::UnexpectedEof)?;
        let proof = &login.account.proof;
        let encrypted = reply[HEADER_BYTES..].to_vec();
        let password = key.open(encrypted, &proof.scramble).await?;
        login.password = proof.is_of(&password).then_some(password);
        login.sequence = after(&reply);
        login.awaits_ok = true;
        Ok(())
    }

    /// Requests mysqld's RSA public key and sends the encrypted password, as the client would. If
    /// the server is lost, the next read reports it.
    async fn encrypt(&mut self, question: &[u8], login: &Unfinished) -> Result<()> {
        let _ = write(self.server, question).await;
        let Some(shown) = self.hear().await else {
            return Ok(());
        };
        let key = payload(&shown);
        let key = key.get(1..).unwrap_or_default();
        // If the password did not match the challenge response, send an empty one so that mysqld
        // rejects the login.
        let password = login.password.clone().unwrap_or_default();
        let encrypted = encrypt_password(&password, &login.account.proof.scramble, key);
        let encrypted = encrypted.ok_or_else(|| {
            Error::new(ErrorKind::InvalidData, "failed to encrypt the password with mysqld's public key")
        })?;
        let _ = write(self.server, &packet(after(&shown), &encrypted)).await;
        Ok(())
    }

    /// Reads the server's next packet, or returns `None` if the server is lost.
    async fn hear(&mut self) -> Option<Vec<u8>> {
        tokio::select! {
            biased;
            frame = timeout(STEP_MAX, read_login(self.server)) => frame.ok()?.ok()?,
            () = &mut self.lost => None,
        }
    }

    async fn tell(&mut self, frame: &[u8]) -> Result<()> {
        write(self.client, frame).await?;
        self.watch.passed_to_client(frame);
        Ok(())
    }
}

/// Sends a packet to the client and reads its reply. The hooks see the reply with its payload
/// zeroed, because it may contain the password.
async fn ask(client: &mut BoxIo, watch: &mut impl Watch, frame: &[u8]) -> Result<Option<Vec<u8>>> {
    write(client, frame).await?;
    watch.passed_to_client(frame);
    let reply = timeout(STEP_MAX, read_login(client)).await??;
    if let Some(reply) = &reply {
        let mut masked = vec![0; reply.len()];
        masked[..HEADER_BYTES].copy_from_slice(&reply[..HEADER_BYTES]);
        watch.passed_to_server(&masked);
    }
    Ok(reply)
}

/// Returns the sequence ID of the packet that follows this one.
fn after(frame: &[u8]) -> u8 {
    frame[HEADER_BYTES - 1].wrapping_add(1)
}

fn payload(frame: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&frame[HEADER_BYTES..])
}

/// Removes session tracking data from an OK packet if the client did not request it.
fn for_client(frame: &[u8], asked: u32) -> Vec<u8> {
    match without_changes(&frame[HEADER_BYTES..]) {
        Some(short) if asked & CLIENT_SESSION_TRACK == 0 => packet(frame[HEADER_BYTES - 1], &short),
        _ => frame.to_vec(),
    }
}

/// Extracts the cleartext password from a client's reply, if it matches the earlier challenge
/// response.
fn proved(reply: &[u8], proof: &Proof) -> Option<Secret> {
    let text = reply[HEADER_BYTES..].strip_suffix(&[0])?;
    let password = Secret::new(str::from_utf8(text).ok()?.to_owned());
    proof.is_of(&password).then_some(password)
}
