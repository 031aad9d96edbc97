//! The rest of a login: mysqld judges it, and the port learns how the session can log in again elsewhere.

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

/// After [`HEADER_AUTH_MORE_DATA`]: the server wants the password itself.
const WANTED: u8 = 4;

/// Errors that tell of the server or its account, and nothing of the password: it has too many sessions, altogether or
/// of this user, it is in `offline_mode`, or the account is locked there.
const KEEPS_OUT: [u16; 5] = [1040, 1203, 1226, 3032, 3118];

/// A session can log in again with this.
#[derive(Clone, Debug)]
pub(crate) struct Account {
    pub(crate) login: HandshakeResponse,
    pub(crate) proof: Proof,
    pub(crate) has_tls: bool,
    /// The id of its first session at a server.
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

    /// Whether the client can send its password: without TLS these libraries ask for a key by themselves.
    fn may_send(&self) -> bool {
        let attributes = &self.login.attributes;
        let name = attributes.iter().find(|(name, _)| name == "_client_name");
        let asks = name.is_some_and(|(_, name)| ["libmariadb", "mysqlnd"].contains(&name.as_str()));
        self.has_tls || asks
    }

    pub(crate) fn is_known(&self, passwords: &Passwords) -> bool {
        self.proof.response.is_empty() || passwords.find(&self.login.user, &self.proof).is_some()
    }
}

pub(crate) enum Authenticated {
    Session(Account),
    /// This server takes no part in the rest.
    Unfinished(Unfinished),
    /// It keeps the client out, with an error of which that has not heard.
    KeptOut(Unfinished, Vec<u8>),
    Over(End),
}

/// The login of a client that has said its part.
pub(crate) struct Unfinished {
    pub(crate) account: Account,
    /// If the client has shown it. It goes with the proof.
    pub(crate) password: Option<Secret>,
    /// The client was told that its password is right, or sent it: only OK is missing.
    awaits_ok: bool,
    is_sha2: bool,
    /// The number of the packet that the client expects.
    sequence: u8,
}

impl Unfinished {
    /// The client's reply to a packet of the server.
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

    /// Asks the client for its password, if it can send it and has not done so.
    pub(crate) async fn ask(&mut self, client: &mut BoxIo, watch: &mut impl Watch) -> Result<()> {
        if self.is_sha2 && self.account.has_tls && !self.awaits_ok {
            let question = packet(self.sequence, &[HEADER_AUTH_MORE_DATA, WANTED]);
            let reply = ask(client, watch, &question).await?;
            self.hear(&question, &reply.ok_or(ErrorKind::UnexpectedEof)?);
        }
        Ok(())
    }

    /// An error in place of what the client expects.
    pub(crate) fn refusal(&self, mut error: Vec<u8>) -> Vec<u8> {
        error[HEADER_BYTES - 1] = self.sequence;
        error
    }

    /// The packets that are left, as if the first server had known the password.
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

pub(crate) struct Authentication<'a, W, O> {
    pub(crate) client: &'a mut BoxIo,
    pub(crate) server: &'a mut BoxIo,
    pub(crate) watch: &'a mut W,
    pub(crate) passwords: &'a Passwords,
    /// Another server may take the client in its place.
    pub(crate) is_one_of_many: bool,
    /// Resolves when the server is lost, although its connection may not say so.
    pub(crate) lost: Pin<&'a mut O>,
}

impl<W: Watch, O: Future<Output = ()>> Authentication<'_, W, O> {
    /// Begins with the client's answer to the greeting, which mysqld gets here.
    pub(crate) async fn run(mut self, greeted: &Greeted) -> Result<Authenticated> {
        // Of a server that is lost nothing will be heard.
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
            // Behind packets of our own the client counts differently.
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
                    // mysqld knows enough; the port does not.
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

    /// Shows mysqld the password that it wants, if a client has proved it that would not send it in plain text. False
    /// if it is not known here, or something else is wanted.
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

    /// The client hears of an error, unless another server may take it.
    async fn refuse(&mut self, login: Unfinished, error: Vec<u8>) -> Result<Authenticated> {
        let code = error_code(&error[HEADER_BYTES..]);
        let keeps_out = code.is_some_and(|code| KEEPS_OUT.contains(&code));
        if self.is_one_of_many && keeps_out {
            return Ok(Authenticated::KeptOut(login, error));
        }
        self.tell(&error).await?;
        Ok(Authenticated::Over(End::ServerClosed))
    }

    /// Gives the client the port's key, which it asked for, and reads what it encrypts with it.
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

    /// The same steps with mysqld, as if the client took them. Of one that is lost nothing will be heard.
    async fn encrypt(&mut self, question: &[u8], login: &Unfinished) -> Result<()> {
        let _ = write(self.server, question).await;
        let Some(shown) = self.hear().await else {
            return Ok(());
        };
        let key = payload(&shown);
        let key = key.get(1..).unwrap_or_default();
        // One that does not go with its proof is refused like an empty one.
        let password = login.password.clone().unwrap_or_default();
        let encrypted = encrypt_password(&password, &login.account.proof.scramble, key);
        let encrypted = encrypted.ok_or_else(|| {
            Error::new(ErrorKind::InvalidData, "mysqld's public key is of no use")
        })?;
        let _ = write(self.server, &packet(after(&shown), &encrypted)).await;
        Ok(())
    }

    /// The server's next packet, unless it is lost.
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

/// The client's answer to a packet. Who follows the session sees only its length.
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

/// The number of the packet behind this one.
fn after(frame: &[u8]) -> u8 {
    frame[HEADER_BYTES - 1].wrapping_add(1)
}

fn payload(frame: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&frame[HEADER_BYTES..])
}

/// An answer without what this client does not understand.
fn for_client(frame: &[u8], asked: u32) -> Vec<u8> {
    match without_changes(&frame[HEADER_BYTES..]) {
        Some(short) if asked & CLIENT_SESSION_TRACK == 0 => packet(frame[HEADER_BYTES - 1], &short),
        _ => frame.to_vec(),
    }
}

/// The password in a client's reply, if it is the one that was proved before.
fn proved(reply: &[u8], proof: &Proof) -> Option<Secret> {
    let text = reply[HEADER_BYTES..].strip_suffix(&[0])?;
    let password = Secret::new(str::from_utf8(text).ok()?.to_owned());
    proof.is_of(&password).then_some(password)
}
