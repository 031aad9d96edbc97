//! Relays the authentication exchange that follows a client's handshake response.
//!
//! mysqld decides whether the login succeeds. The proxy learns the password along the way where it
//! can, so that the session can later log in to another server.

use std::io::{Error, ErrorKind, Result};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quorate_mysql_wire::{
    AuthSwitchRequest, CACHING_SHA2, Credential, HandshakeResponse, ServerGreeting,
    encrypt_password,
};
use quorate_net::BoxIo;
use quorate_types::Secret;
use tokio::time::timeout;

use crate::AccountSnapshot;
use crate::login::ClientHandshake;
use crate::login::administrator::is_administrator;
use crate::login::password_refusals::PasswordRefusals;
use crate::login::passwords::{AuthChallengeResponse, PasswordCache, SealedPassword};
use crate::login::rsa_key::PUBLIC_KEY_REQUEST;
use crate::login::socket_tls::{self, SECURE_TRANSPORT_REQUIRED};
use crate::packets::error_packet;
use crate::packets::frames::{HEADER_BYTES, LOGIN_STEP_TIMEOUT, packet, read_login_frame, write};
use crate::packets::protocol::{
    AUTH_FAST_OK, CLIENT_SESSION_TRACK, HEADER_AUTH_MORE_DATA, HEADER_ERR, HEADER_OK,
};
use crate::packets::response::{error_code, strip_session_track};
use crate::pump::{ForwardingStopReason, PumpHooks};
use crate::session_directory::SessionIdentity;

/// Follows [`HEADER_AUTH_MORE_DATA`] when the server requests full authentication, which needs the
/// password itself.
pub(crate) const FULL_AUTH_REQUIRED: u8 = 4;

/// Error codes that are specific to one server and do not indicate a wrong password: too many
/// connections (in total or for this user), `offline_mode`, or the account is locked on this
/// server.
const SERVER_SPECIFIC_ERRORS: [u16; 5] = [1040, 1203, 1226, 3032, 3118];

/// The login data that a session keeps so that it can log in to another server.
#[derive(Clone, Debug)]
pub(crate) struct ClientAccount {
    pub(crate) login: HandshakeResponse,
    pub(crate) proof: AuthChallengeResponse,
    pub(crate) has_tls: bool,
    /// The connection ID that the session's first server assigned.
    pub(crate) connection_id: u32,
    /// The account as it was first seen for this session. Every later login must find the same.
    pub(crate) snapshot: OnceLock<AccountSnapshot>,
    /// The session's reference to its cached password, once that is known.
    pub(crate) password: OnceLock<Arc<SealedPassword>>,
    /// The address from which the client connected.
    pub(crate) peer: Option<IpAddr>,
    pub(crate) session: Arc<SessionIdentity>,
}

impl ClientAccount {
    fn from_handshake(handshake: &ClientHandshake, session: Arc<SessionIdentity>) -> Result<Self> {
        let invalid = |error| std::io::Error::new(ErrorKind::InvalidData, error);
        let login =
            HandshakeResponse::parse(&payload(&handshake.plaintext_login())).map_err(invalid)?;
        let greeting = ServerGreeting::parse(&payload(&handshake.greeting)).map_err(invalid)?;
        Ok(Self {
            proof: AuthChallengeResponse {
                scramble: greeting.scramble,
                response: login.auth.to_vec(),
            },
            login,
            has_tls: handshake.has_tls,
            connection_id: greeting.connection_id,
            snapshot: OnceLock::new(),
            password: OnceLock::new(),
            peer: handshake.peer,
            session,
        })
    }

    /// Returns whether the client can be asked for its password. That requires TLS, or a client
    /// library that requests the server's RSA public key automatically.
    fn can_send_password(&self) -> bool {
        let attributes = &self.login.attributes;
        let name = attributes.iter().find(|(name, _)| name == "_client_name");
        let requests_key =
            name.is_some_and(|(_, name)| ["libmariadb", "mysqlnd"].contains(&name.as_str()));
        self.has_tls || requests_key
    }

    /// A client sends its password in clear on a Unix socket, but mysqld sees a TCP connection.
    pub(crate) fn is_on_socket(&self) -> bool {
        self.peer.is_none()
    }

    /// Overwrites the client's authentication response, which for some plugins is the password itself.
    pub(crate) fn forget_proof(&mut self) {
        self.proof.response.fill(0);
        self.login.auth = Bytes::new();
    }

    /// Returns whether the password is empty or is in the cache.
    pub(crate) fn is_password_known(&self, passwords: &PasswordCache) -> bool {
        self.proof.response.is_empty() || passwords.find(&self.login.user, &self.proof).is_some()
    }

    /// Keeps the client's password for the rest of the session, if the cache has it.
    pub(crate) fn keep_password(&self, passwords: &PasswordCache) {
        if self.password.get().is_none()
            && let Some(cached) = passwords.find_sealed(&self.login.user, &self.proof)
        {
            self.password.get_or_init(|| cached);
        }
    }

    /// Returns the secret that the client proved at its login. Another password of the account will not do, because the
    /// client may never have known it (A47).
    pub(crate) fn credential(&self, passwords: &PasswordCache) -> Option<Credential> {
        self.keep_password(passwords);
        let kept = self.password.get().and_then(|kept| passwords.open(kept));
        let password = kept.or_else(|| passwords.proven(&self.login.user, &self.proof));
        let native = || self.native_digest(self.snapshot.get()?);
        password.map(Credential::Password).or_else(native)
    }

    /// Returns the client's `mysql_native_password` secret, if it is valid for `account`.
    pub(crate) fn native_digest(&self, account: &AccountSnapshot) -> Option<Credential> {
        let AuthChallengeResponse { scramble, response } = &self.proof;
        let mut hashes = account.password_hashes.iter();
        hashes.find_map(|hash| Credential::from_native_response(scramble, response, hash))
    }

    /// Returns the authentication plugin, if it is one whose secret the proxy never learns.
    pub(crate) fn unsupported_plugin(&self) -> Option<&str> {
        let plugin = self.login.plugin.as_str();
        (!["", CACHING_SHA2, "mysql_native_password"].contains(&plugin)).then_some(plugin)
    }
}

/// The result of relaying a client's authentication to a server.
pub(crate) enum AuthOutcome {
    /// The server accepted the login. Holds the unsent OK packet.
    Success(ClientAccount, Vec<u8>),
    /// The server was lost during authentication, so the login has to be completed elsewhere.
    ServerLost(PendingLogin),
    /// The server declined the client for a reason that may not apply to other servers. The error
    /// packet has not been sent to the client.
    Declined(PendingLogin, Vec<u8>),
    /// The server requires a secure transport, and does not know that the client has one. Holds the unsent error packet.
    NeedsSocketTls(PendingLogin, Vec<u8>),
    /// The session closed, for example because the server rejected the password.
    Closed(ForwardingStopReason),
}

/// A login in progress, in which the client has sent its credentials and is waiting for the server.
pub(crate) struct PendingLogin {
    pub(crate) account: ClientAccount,
    /// The client's password, if known. It has been verified against the client's challenge
    /// response.
    pub(crate) password: Option<Secret>,
    /// Whether the client only expects the final OK, because it has received the fast
    /// authentication result or has sent its password.
    awaits_ok: bool,
    is_sha2: bool,
    has_socket_tls: bool,
    /// The sequence ID that the client expects on the next packet.
    pub(crate) sequence: u8,
}

impl PendingLogin {
    /// Records the client's reply to an authentication packet from the server.
    fn on_client_reply(&mut self, frame: &[u8], reply: &[u8]) {
        self.sequence = next_sequence(reply);
        if let Ok(switch) = AuthSwitchRequest::parse(&payload(frame)) {
            self.is_sha2 = switch.plugin == CACHING_SHA2;
            self.account.proof.scramble = switch.scramble;
            self.account.login.plugin = switch.plugin;
            self.account.proof.response = reply[HEADER_BYTES..].to_vec();
        } else if self.is_sha2 && (self.account.has_tls || self.account.is_on_socket()) {
            self.password = verified_password(reply, &self.account.proof);
            self.awaits_ok = true;
        }
    }

    /// Requests full authentication from the client to learn its password, if it uses TLS or a socket and has
    /// not sent the password yet.
    pub(crate) async fn request_password(
        &mut self,
        client: &mut BoxIo,
        hooks: &mut impl PumpHooks,
    ) -> Result<()> {
        if self.is_sha2 && (self.account.has_tls || self.account.is_on_socket()) && !self.awaits_ok
        {
            let request = packet(self.sequence, &[HEADER_AUTH_MORE_DATA, FULL_AUTH_REQUIRED]);
            let reply = prompt_client(client, hooks, &request).await?;
            self.on_client_reply(&request, &reply.ok_or(ErrorKind::UnexpectedEof)?);
        }
        Ok(())
    }

    /// Gives an error packet the sequence ID that the client expects next.
    pub(crate) fn renumber_error(&self, mut error: Vec<u8>) -> Vec<u8> {
        error[HEADER_BYTES - 1] = self.sequence;
        error
    }

    /// Builds the packets that complete the login for the client, as if the first server had
    /// accepted the password.
    pub(crate) fn final_packets(&self) -> Vec<Vec<u8>> {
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
pub(crate) struct AuthRelay<'a, W, O> {
    pub(crate) client: &'a mut BoxIo,
    pub(crate) server: &'a mut BoxIo,
    pub(crate) hooks: &'a mut W,
    pub(crate) passwords: &'a PasswordCache,
    pub(crate) session: Arc<SessionIdentity>,
    /// Whether the connection is one of those that are reserved for administrators.
    pub(crate) is_reserved: bool,
    /// Whether no other node supplies passwords. Clients are then asked for an unknown one even without TLS.
    pub(crate) is_standalone: bool,
    pub(crate) needs_socket_tls: &'a AtomicBool,
    /// The clients that are not asked for their password. `None` unless `admit_without_migration` is set.
    pub(crate) refusals: Option<&'a PasswordRefusals>,
    /// Whether another server could take the client if this one declines it.
    pub(crate) has_alternatives: bool,
    /// Resolves when the server is known to be lost, which its connection may not reveal. `None`
    /// after the loss.
    pub(crate) server_lost: Option<Pin<&'a mut O>>,
}

impl<W: PumpHooks, O: Future<Output = ()>> AuthRelay<'_, W, O> {
    /// Forwards the client's handshake response to mysqld, then relays packets until authentication
    /// finishes.
    pub(crate) async fn run(mut self, handshake: &ClientHandshake) -> Result<AuthOutcome> {
        // If the write fails, the next read reports the server as lost.
        let _ = write(self.server, &handshake.login_for_server()).await;
        self.hooks.on_sent_to_server(&handshake.plaintext_login());
        let account = ClientAccount::from_handshake(handshake, self.session.clone())?;
        let mut login = PendingLogin {
            is_sha2: account.login.plugin == CACHING_SHA2,
            account,
            password: None,
            awaits_ok: false,
            has_socket_tls: handshake.has_socket_tls,
            sequence: next_sequence(&handshake.login),
        };
        loop {
            let Some(mut frame) = self.read_from_server().await else {
                return Ok(AuthOutcome::ServerLost(login));
            };
            // The client's sequence IDs differ from the server's once the proxy has inserted
            // packets.
            let reply_sequence = next_sequence(&frame);
            frame[HEADER_BYTES - 1] = login.sequence;
            if self
                .answer_from_cache(&frame, reply_sequence, &mut login)
                .await?
            {
                continue;
            }
            let (is_sha2, has_tls) = (login.is_sha2, login.account.has_tls);
            let is_fast_ok =
                is_sha2 && frame[HEADER_BYTES..] == [HEADER_AUTH_MORE_DATA, AUTH_FAST_OK];
            match frame[HEADER_BYTES..] {
                [HEADER_OK, ..] => return self.handle_ok(handshake, login, &frame).await,
                [HEADER_ERR, ..] => return self.handle_error(login, frame).await,
                _ if is_fast_ok && !self.must_request_password(&login.account) => {
                    self.send_to_client(&frame).await?;
                    login.sequence = next_sequence(&frame);
                    login.awaits_ok = true;
                }
                _ => {
                    // After fast authentication mysqld is satisfied, but the proxy still needs the
                    // password.
                    if is_fast_ok {
                        frame[HEADER_BYTES + 1] = FULL_AUTH_REQUIRED;
                        if let Some(refusals) = self.refusals
                            && !has_tls
                            && !login.account.is_on_socket()
                        {
                            refusals.on_password_requested(&login.account.login);
                        }
                    }
                    let Some(reply) = prompt_client(self.client, self.hooks, &frame).await? else {
                        return Ok(AuthOutcome::Closed(ForwardingStopReason::ClientClosed));
                    };
                    if is_sha2
                        && !has_tls
                        && self.passwords.is_enabled()
                        && self.take_password(&reply, &mut login).await?
                    {
                        if !is_fast_ok {
                            self.send_password(reply_sequence, &login).await?;
                        }
                        continue;
                    }
                    if !is_fast_ok {
                        let _ = write(self.server, &packet(reply_sequence, &reply[HEADER_BYTES..]))
                            .await;
                    }
                    login.on_client_reply(&frame, &reply);
                    login.awaits_ok |= is_fast_ok;
                }
            }
        }
    }

    /// Returns whether to ask for a password that mysqld itself does not need.
    fn must_request_password(&self, account: &ClientAccount) -> bool {
        let would_refuse =
            |all: &PasswordRefusals| all.would_refuse(&account.login, account.is_on_socket());
        self.passwords.is_enabled()
            && (account.can_send_password()
                || self.is_standalone && !self.refusals.is_some_and(would_refuse))
            && !account.is_password_known(self.passwords)
    }

    /// Answers mysqld's request for full authentication from the password cache, on behalf of a
    /// client without TLS whose challenge response matches a cached password. Returns false if the
    /// packet is not such a request or the password is not cached.
    async fn answer_from_cache(
        &mut self,
        request: &[u8],
        reply_sequence: u8,
        login: &mut PendingLogin,
    ) -> Result<bool> {
        let is_full_auth = request[HEADER_BYTES..] == [HEADER_AUTH_MORE_DATA, FULL_AUTH_REQUIRED];
        if !is_full_auth || !login.is_sha2 || login.account.has_tls {
            return Ok(false);
        }
        let (user, proof) = (&login.account.login.user, &login.account.proof);
        let Some(password) = self.passwords.find(user, proof) else {
            return Ok(false);
        };
        login.password = Some(password);
        self.send_password(reply_sequence, login).await?;
        let fast_auth_ok = packet(login.sequence, &[HEADER_AUTH_MORE_DATA, AUTH_FAST_OK]);
        self.send_to_client(&fast_auth_ok).await?;
        login.sequence = next_sequence(&fast_auth_ok);
        login.awaits_ok = true;
        Ok(true)
    }

    /// Completes a login that the server has accepted, unless the connection is reserved for others.
    async fn handle_ok(
        &mut self,
        handshake: &ClientHandshake,
        login: PendingLogin,
        ok: &[u8],
    ) -> Result<AuthOutcome> {
        if self.is_reserved {
            let check = is_administrator(self.server, login.account.login.capabilities);
            if !timeout(LOGIN_STEP_TIMEOUT, check).await?? {
                self.send_to_client(&error_packet::too_many_connections(login.sequence))
                    .await?;
                return Ok(AuthOutcome::Closed(ForwardingStopReason::ServerClosed));
            }
        }
        if login.has_socket_tls {
            let capabilities = login.account.login.capabilities;
            let check =
                socket_tls::allows_account(self.server, capabilities, self.needs_socket_tls);
            match unless_lost(&mut self.server_lost, check).await {
                Some(Ok(true)) => {}
                Some(Ok(false)) => {
                    self.send_to_client(&socket_tls::refusal(login.sequence))
                        .await?;
                    return Ok(AuthOutcome::Closed(ForwardingStopReason::ServerClosed));
                }
                Some(Err(_)) | None => return Ok(AuthOutcome::ServerLost(login)),
            }
        }
        self.hooks.on_sent_to_client(ok);
        if let Some(password) = &login.password {
            self.passwords
                .insert(&login.account.login.user, password.expose());
            if let Some(refusals) = self.refusals {
                refusals.on_password_received(&login.account.login);
            }
        }
        let ok = ok_for_client(ok, handshake.client_capabilities);
        Ok(AuthOutcome::Success(login.account, ok))
    }

    /// Forwards a login error to the client, unless another server may still accept the client.
    async fn handle_error(&mut self, login: PendingLogin, error: Vec<u8>) -> Result<AuthOutcome> {
        let code = error_code(&error[HEADER_BYTES..]);
        let is_server_specific = code.is_some_and(|code| SERVER_SPECIFIC_ERRORS.contains(&code));
        if code == Some(SECURE_TRANSPORT_REQUIRED)
            && self.is_standalone
            && login.account.is_on_socket()
        {
            return Ok(AuthOutcome::NeedsSocketTls(login, error));
        }
        if self.has_alternatives && is_server_specific {
            return Ok(AuthOutcome::Declined(login, error));
        }
        self.send_to_client(&error).await?;
        Ok(AuthOutcome::Closed(ForwardingStopReason::ServerClosed))
    }

    /// Learns the password of a client without TLS. Returns false if `reply` is for mysqld instead.
    async fn take_password(&mut self, reply: &[u8], login: &mut PendingLogin) -> Result<bool> {
        if reply[HEADER_BYTES..] == PUBLIC_KEY_REQUEST {
            return self
                .read_encrypted_password(reply, login)
                .await
                .map(|()| true);
        }
        let is_on_socket = self.is_standalone && login.account.is_on_socket();
        let Some(password) =
            verified_password(reply, &login.account.proof).filter(|_| is_on_socket)
        else {
            return Ok(false);
        };
        (login.password, login.sequence, login.awaits_ok) =
            (Some(password), next_sequence(reply), true);
        Ok(true)
    }

    /// Sends the proxy's RSA public key to a client that requested the server's, and decrypts the
    /// password in its reply.
    async fn read_encrypted_password(
        &mut self,
        request: &[u8],
        login: &mut PendingLogin,
    ) -> Result<()> {
        let key = &self.passwords.login_key;
        let mut key_packet = vec![HEADER_AUTH_MORE_DATA];
        key_packet.extend_from_slice(key.get().await?.public_pem().as_bytes());
        let reply = prompt_client(
            self.client,
            self.hooks,
            &packet(next_sequence(request), &key_packet),
        )
        .await?;
        let reply = reply.ok_or(ErrorKind::UnexpectedEof)?;
        let proof = &login.account.proof;
        let encrypted = reply[HEADER_BYTES..].to_vec();
        let password = key.decrypt(encrypted, &proof.scramble).await?;
        login.password = proof.matches(&password).then_some(password);
        login.sequence = next_sequence(&reply);
        login.awaits_ok = true;
        Ok(())
    }

    /// Sends the password, which without TLS is encrypted with mysqld's RSA public key. If the server is lost, the next
    /// read reports it.
    async fn send_password(&mut self, sequence: u8, login: &PendingLogin) -> Result<()> {
        // If the password did not match the challenge response, send an empty one so that mysqld
        // rejects the login.
        let password = login.password.clone().unwrap_or_default();
        if login.has_socket_tls {
            let _ = write(
                self.server,
                &packet(sequence, &[password.expose().as_bytes(), &[0]].concat()),
            )
            .await;
            return Ok(());
        }
        let _ = write(self.server, &packet(sequence, &PUBLIC_KEY_REQUEST)).await;
        let Some(key_packet) = self.read_from_server().await else {
            return Ok(());
        };
        let key = payload(&key_packet);
        let key = key.get(1..).unwrap_or_default();
        let encrypted = encrypt_password(&password, &login.account.proof.scramble, key);
        let encrypted = encrypted.ok_or_else(|| {
            Error::new(
                ErrorKind::InvalidData,
                "failed to encrypt the password with mysqld's public key",
            )
        })?;
        let _ = write(self.server, &packet(next_sequence(&key_packet), &encrypted)).await;
        Ok(())
    }

    /// Reads the server's next packet, or returns `None` once the server is lost.
    ///
    /// Not cancellation safe: after a dropped call, the server counts as lost.
    async fn read_from_server(&mut self) -> Option<Vec<u8>> {
        let read = timeout(LOGIN_STEP_TIMEOUT, read_login_frame(self.server));
        let frame = unless_lost(&mut self.server_lost, read).await?;
        let frame = frame.ok().and_then(Result::ok).flatten();
        self.server_lost.take_if(|_| frame.is_none());
        frame
    }

    async fn send_to_client(&mut self, frame: &[u8]) -> Result<()> {
        write(self.client, frame).await?;
        self.hooks.on_sent_to_client(frame);
        Ok(())
    }
}

/// Runs an exchange with the server until `server_lost` resolves, which then becomes `None`.
async fn unless_lost<T>(
    server_lost: &mut Option<impl Future<Output = ()> + Unpin>,
    exchange: impl Future<Output = T>,
) -> Option<T> {
    let mut lost = server_lost.take()?;
    let result = tokio::select! {
        biased;
        result = exchange => result,
        () = &mut lost => return None,
    };
    *server_lost = Some(lost);
    Some(result)
}

/// Sends a packet to the client and reads its reply. The hooks see the reply with its payload
/// zeroed, because it may contain the password.
pub(crate) async fn prompt_client(
    client: &mut BoxIo,
    hooks: &mut impl PumpHooks,
    frame: &[u8],
) -> Result<Option<Vec<u8>>> {
    write(client, frame).await?;
    hooks.on_sent_to_client(frame);
    let reply = timeout(LOGIN_STEP_TIMEOUT, read_login_frame(client)).await??;
    if let Some(reply) = &reply {
        let mut masked = vec![0; reply.len()];
        masked[..HEADER_BYTES].copy_from_slice(&reply[..HEADER_BYTES]);
        hooks.on_sent_to_server(&masked);
    }
    Ok(reply)
}

/// Returns the sequence ID of the packet that follows this one.
fn next_sequence(frame: &[u8]) -> u8 {
    frame[HEADER_BYTES - 1].wrapping_add(1)
}

fn payload(frame: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&frame[HEADER_BYTES..])
}

/// Removes session tracking data from an OK packet if the client did not request it.
fn ok_for_client(frame: &[u8], client_capabilities: u32) -> Vec<u8> {
    match strip_session_track(&frame[HEADER_BYTES..]) {
        Some(stripped) if client_capabilities & CLIENT_SESSION_TRACK == 0 => {
            packet(frame[HEADER_BYTES - 1], &stripped)
        }
        _ => frame.to_vec(),
    }
}

/// Extracts the cleartext password from a client's reply, if it matches the earlier challenge
/// response.
fn verified_password(reply: &[u8], proof: &AuthChallengeResponse) -> Option<Secret> {
    let text = reply[HEADER_BYTES..].strip_suffix(&[0])?;
    let password = Secret::new(str::from_utf8(text).ok()?.to_owned());
    proof.matches(&password).then_some(password)
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use tokio::io::duplex;

    use super::*;
    use crate::testing::{AllowAll, account};

    /// A login reads again after it has waited in vain for the server's public key.
    #[tokio::test]
    async fn lost_server_stays_lost() {
        let ((client, _client_end), (server, server_end)) = (duplex(64), duplex(64));
        let (mut client, mut server) = (BoxIo::new(client), BoxIo::new(server));
        let mut server_end = BoxIo::new(server_end);
        let lost = pin!(async {});
        let mut relay = AuthRelay {
            client: &mut client,
            server: &mut server,
            hooks: &mut AllowAll,
            passwords: &PasswordCache::default(),
            session: account(0, 0).session,
            is_reserved: false,
            is_standalone: false,
            refusals: None,
            needs_socket_tls: &AtomicBool::new(false),
            has_alternatives: false,
            server_lost: Some(lost),
        };
        assert_eq!(relay.read_from_server().await, None);
        assert_eq!(relay.read_from_server().await, None);
        let late_key = packet(4, &[HEADER_AUTH_MORE_DATA]);
        write(&mut server_end, &late_key).await.unwrap();
        assert_eq!(relay.read_from_server().await, None);
    }
}
