//! Debian's names and paths for the processor architectures that Quorate supports.

pub(crate) struct DebianArchitecture {
    pub(crate) name: &'static str,
    /// The name of the architecture's subdirectory of `usr/lib`.
    pub(crate) triplet: &'static str,
    /// The path of the dynamic loader, relative to `usr` or, in the legacy layout, to the root.
    pub(crate) loader: &'static str,
}

pub(crate) const IS_SUPPORTED: bool = cfg!(all(
    target_os = "linux",
    any(target_arch = "x86_64", target_arch = "aarch64")
));

/// The architecture of this binary, if [`IS_SUPPORTED`].
pub(crate) const NATIVE: DebianArchitecture = if cfg!(target_arch = "aarch64") {
    DebianArchitecture {
        name: "arm64",
        triplet: "aarch64-linux-gnu",
        loader: "lib/ld-linux-aarch64.so.1",
    }
} else {
    DebianArchitecture {
        name: "amd64",
        triplet: "x86_64-linux-gnu",
        loader: "lib64/ld-linux-x86-64.so.2",
    }
};
