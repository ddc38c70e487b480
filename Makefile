# The commands of this repository: see `make help`. Each installs what it needs and is safe to run again.
# The longer recipes are in scripts/, which reads variables such as PROFILE and SEEDS from the environment.

SHELL := /bin/bash
.SHELLFLAGS := -eu -o pipefail -c
# These would replace the flags in .cargo/config.toml.
unexport RUSTFLAGS CARGO_ENCODED_RUSTFLAGS
# Only the command line sets these common names, and the builds of dependencies must not see them.
NAME :=
SUITE :=
unexport NAME SUITE
MAKEOVERRIDES :=

.PHONY: help demo test check fix docs audit sim fuzz bench setup runtimes dist

help:
	@echo "To try Hearth:"
	@echo "  make demo      build, start a cluster, deploy an application, kill every node, print the console's link"
	@echo
	@echo "Before you commit:"
	@echo "  make fix       format Rust and Python, and apply the fixes of clippy and ruff"
	@echo "  make check     formatting, lints, generated code, architecture, console, Helm chart; changes no source file"
	@echo "  make test      the Rust tests, and an end-to-end test of each promise in the README (uses sudo)"
	@echo "  make test SUITE=quick     only the tests that your change can affect"
	@echo "  make test SUITE=extended  the other tests that every change must pass. .ci/run runs all of these"
	@echo
	@echo "Now and then:"
	@echo "  make test SUITE=list      all suites, with their tiers and time budgets. HEARTH=file tests that executable"
	@echo "  make test SUITE=release   build the executable that ships, and test it; a second run resumes"
	@echo "  make dist      build a release in dist/: executable, packages, runtimes, image, chart, offline bundle, SBOM (uses sudo)"
	@echo "  make docs      build the documentation site with mdBook, and the API docs"
	@echo "  make audit     licences, bans, sources and advisories of dependencies; the GitHub workflows"
	@echo "  make setup     check Rust and Python, and install Debian packages and .venv"
	@echo "  make runtimes  build Hearth and install what its tests need, so that you can run scripts/as-root .venv/bin/pytest FILE"
	@echo
	@echo "make sim NAME=... runs a whole cluster in a deterministic simulation."
	@scripts/sim --list
	@echo
	@echo "make fuzz NAME=... sends random input."
	@scripts/fuzz --list
	@echo
	@echo "make bench NAME=... CASE=... measures the optimised build (needs root). The first case in brackets is the default."
	@scripts/bench --list

demo:
	scripts/demo

dist:
	@scripts/dist

test:
	@scripts/test $(SUITE)

check:
	@scripts/lint check

fix:
	@scripts/lint fix

docs:
	@scripts/lint docs

audit:
	@scripts/lint audit

sim:
	@scripts/sim $(NAME)

# SECONDS is renamed because bash uses that variable as its clock.
fuzz:
	@FUZZ_SECONDS=$(SECONDS) scripts/fuzz $(NAME)

bench:
	@scripts/bench $(NAME)

setup:
	scripts/setup

runtimes:
	@scripts/test --prepare e2e
