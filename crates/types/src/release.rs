//! The versions of Quorate that can work together.

/// The version of this binary.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The oldest release that nodes and proxies accept as a peer. The data of every release still opens.
const OLDEST_PEER: &str = "0.5.0";

/// Returns whether `version` is older than `other`. A suffix such as `-rc.1` is ignored.
#[must_use]
pub fn is_older(version: &str, other: &str) -> bool {
    let numbers = |version: &str| -> Vec<u32> {
        let parts = version.split(['.', '-', '+']).take(3);
        parts.map_while(|part| part.parse().ok()).collect()
    };
    numbers(version) < numbers(other)
}

#[must_use]
pub fn is_supported_peer(version: &str) -> bool {
    !is_older(version, OLDEST_PEER)
}

/// Explains why a peer is refused. The text continues a sentence that begins with the peer's name.
#[must_use]
pub fn unsupported_peer_reason() -> String {
    format!(
        "runs a release before {OLDEST_PEER}, which cannot work with this one. Upgrade all nodes and proxies to \
         {OLDEST_PEER} first, or stop all nodes and start them with the new version"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_compare_by_their_numbers() {
        for version in [VERSION, "0.5.0-rc.1", "0.10.0", "1.0.0"] {
            assert!(is_supported_peer(version), "{version}");
        }
        for version in ["", "0.2.0", "0.4.11"] {
            assert!(!is_supported_peer(version), "{version}");
        }
    }
}
