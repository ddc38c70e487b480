# Debian 12, with the versions of Python, Rust and Node.js that Hearth needs.
FROM python:3.15-bookworm
COPY --from=node:26-bookworm /usr/local /usr/local
COPY --from=rust:1.100-bookworm /usr/local/rustup /usr/local/rustup
COPY --from=rust:1.100-bookworm /usr/local/cargo /usr/local/cargo
ENV RUSTUP_HOME=/usr/local/rustup CARGO_HOME=/usr/local/cargo PATH=/usr/local/cargo/bin:$PATH
