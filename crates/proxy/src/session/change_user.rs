//! `COM_CHANGE_USER` on a Unix socket, where a client sends in clear a password that mysqld expects encrypted.

use bytes::Bytes;
use quorate_mysql_wire::{AuthSwitchRequest, encrypt_password};
use quorate_types::Secret;

use super::error::{CloseReason, Interrupt};
use super::relay::SessionRelay;
use crate::login::authenticate::{FULL_AUTH_REQUIRED, prompt_client};
use crate::login::rsa_key::PUBLIC_KEY_REQUEST;
use crate::login::socket_tls;
use crate::packets::frames::{HEADER_BYTES, packet};
use crate::packets::internal_query::read_payload;
use crate::packets::protocol::{AUTH_FAST_OK, HEADER_AUTH_MORE_DATA, HEADER_ERR, HEADER_OK};

/// Relays the exchange that follows the command, up to its OK or error.
pub(super) async fn relay_authentication(relay: &mut SessionRelay<'_>) -> Result<(), Interrupt> {
    let (mut sequence, mut scramble) = (1_u8, [0; 20]);
    // The number of packets that only the server has seen.
    let mut inserted = 0_u8;
    loop {
        let request = read(relay).await?;
        let frame = packet(sequence, &request);
        sequence = sequence.wrapping_add(1);
        match request[..] {
            [HEADER_OK, ..] if !allows_new_account(relay).await? => {
                relay
                    .send_to_client(&socket_tls::refusal(frame[HEADER_BYTES - 1]))
                    .await?;
                return Err(CloseReason::Silent("server").into());
            }
            [HEADER_OK | HEADER_ERR, ..] => return Ok(relay.send_to_client(&frame).await?),
            [HEADER_AUTH_MORE_DATA, AUTH_FAST_OK] => {
                relay.send_to_client(&frame).await?;
                continue;
            }
            _ => {}
        }
        if let Ok(switch) = AuthSwitchRequest::parse(&Bytes::copy_from_slice(&request)) {
            scramble = switch.scramble;
        }
        let reply = prompt_client(&mut relay.client.io, &mut relay.tracker, &frame).await;
        let mut reply = reply
            .ok()
            .flatten()
            .ok_or(CloseReason::CLIENT_CLOSED)?
            .split_off(HEADER_BYTES);
        if request == [HEADER_AUTH_MORE_DATA, FULL_AUTH_REQUIRED]
            && !relay.server.has_socket_tls
            && let Some(Ok(password)) = reply.strip_suffix(&[0]).map(std::str::from_utf8)
        {
            relay
                .server
                .write(&packet(
                    sequence.wrapping_add(inserted),
                    &PUBLIC_KEY_REQUEST,
                ))
                .await?;
            let key = read(relay).await?;
            inserted = inserted.wrapping_add(2);
            // mysqld rejects an empty reply.
            reply = encrypt_password(
                &Secret::new(password.to_owned()),
                &scramble,
                key.get(1..).unwrap_or_default(),
            )
            .unwrap_or_default();
        }
        relay
            .server
            .write(&packet(sequence.wrapping_add(inserted), &reply))
            .await?;
        sequence = sequence.wrapping_add(1);
    }
}

async fn allows_new_account(relay: &mut SessionRelay<'_>) -> Result<bool, Interrupt> {
    if !relay.server.has_socket_tls {
        return Ok(true);
    }
    let (lost, capabilities) = (relay.server_lost(), relay.state().status.capabilities());
    let check = socket_tls::allows_account(
        &mut relay.server.io,
        capabilities,
        &relay.proxy.migration.needs_socket_tls,
    );
    relay.client.wait_for(lost, check).await
}

async fn read(relay: &mut SessionRelay<'_>) -> Result<Vec<u8>, Interrupt> {
    let (lost, next) = (relay.server_lost(), read_payload(&mut relay.server.io));
    relay.client.wait_for(lost, next).await
}
