# The commands of this repository. `make demo` and `make test` install what they need (scripts/setup) and may be run again.
# PROFILE=release makes the tests run on the optimised build.

SHELL := /bin/bash
# Those of .cargo/config.toml, which these would replace.
unexport RUSTFLAGS CARGO_ENCODED_RUSTFLAGS
.SHELLFLAGS := -eu -o pipefail -c
PROFILE ?= debug
RUNTIMES = target/runtimes
# The runtimes that `make test` tries on every change. `make test-runtimes` tries all runtimes. `go`
# is Go on provided.al2023. It needs a compiler that is new enough for AWS's client. Debian 12's
# compiler is too old.
TESTED = python3.11 provided.al2023 nodejs22.x
EVERY = dotnet8 python3.11 python3.12 python3.13 python3.14 nodejs20.x nodejs22.x nodejs24.x java17 java21 java25 ruby3.3 ruby3.4 provided.al2023 $(if $(shell go version 2>/dev/null | grep -E 'go1\.(2[6-9]|[3-9][0-9])'),go)
PYTEST = HEARTH_PROFILE=$(PROFILE) .venv/bin/python -m pytest -p no:cacheprovider -q --durations=20 --durations-min=8

# One selection of packages for each profile, because features are those of all that is selected: with another selection most
# dependencies are built once more. Tests have everything, with the checks of a debug build; what is measured has no simulation.
DEBUG_BUILD = cargo build --locked --workspace --all-targets
RELEASE_BUILD = cargo build --locked --release --package hearth --package hearth-worker --package hearth-tests --bins
BUILD = $(if $(filter release,$(PROFILE)),$(RELEASE_BUILD),$(DEBUG_BUILD))
BENCH = target/release/bench

# Many seeds run in a build that is optimised; few, in that of the other tests.
SIM_PROFILE ?= sim
SIM_BUILD = $(if $(filter dev,$(SIM_PROFILE)),$(DEBUG_BUILD),cargo build --locked --profile $(SIM_PROFILE) --package hearth-sim)
SIM_BIN = target/$(if $(filter dev,$(SIM_PROFILE)),debug,$(SIM_PROFILE))/hearth-sim
SEEDS ?= 20
FROM ?= 1
JOBS ?= $(shell nproc)

.PHONY: help demo test test-rust test-v2 test-e2e test-runtimes test-packs test-extremes test-brokers test-faults test-stacks test-upgrade test-k8s test-sdks test-apps test-app-updates test-sim sim sim-one sim-same sim-mutants sim-build check fix bench bench-cold bench-control bench-overload bench-functions bench-events bench-apis bench-metering bench-metrics bench-rules bench-sqs bench-latency bench-deployments bench-idle-apis bench-vpc bench-authorization bench-report bench-compare old chaos soak-events fuzz fuzz-parsers setup lints runtimes

help:
	@echo "make demo    build, start a 3/2/2 cluster, deploy and invoke a function with boto3 and the AWS CLI, kill all of it"
	@echo "make test    every test: Rust, seeds of the simulation, then real clusters driven by real clients (root)"
	@echo "make test-runtimes   one function on every runtime there is a recipe of (installs them first)"
	@echo "make test-v2  the native driver under control groups of version 2 alone, in an emulated machine (root)"
	@echo "make test-extremes  functions of 15 minutes, 10 GB of memory, 10 GB of disk (16 minutes, root)"
	@echo "make test-brokers  Apache Kafka, RabbitMQ, S3 and Kinesis as event sources, with real servers, which it installs (root)"
	@echo "make test-faults  nodes killed, stopped, drained and restarted under load; make chaos: in network namespaces"
	@echo "make test-stacks  updates and rollbacks of all resource types that have a case, compared with fresh stacks (root)"
	@echo "make test-upgrade OLD=commit   nodes of that commit are replaced one by one by those of this tree, under load (root)"
	@echo "make test-k8s VALUES=file   the chart on the cluster of Kubernetes that KUBECONFIG names; says what it needs"
	@echo "make test-apps APPS=folder   a collection of real applications, with the runner in its folder"
	@echo "make test-app-updates APPS=folder   SEQUENCES=200 random sequences of updates of them, with failures, compared with fresh stacks"
	@echo "make test-sdks  the AWS SDKs for JavaScript and Rust, Powertools, Terraform and deployment tools, unmodified, against a cluster (15 minutes the first time; root)"
	@echo "make soak-events   50,000 events (EVENTS=n), and as many messages of each kind, while a node is killed every 3 s (root)"
	@echo "make fuzz    100,000 random requests (REQUESTS=n) over all operations of Lambda, Logs, IAM and STS (root)"
	@echo "make fuzz-parsers   libFuzzer on each parser and evaluator, for SECONDS=600 each (TARGETS=\"vtl yaml\" selects some)"
	@echo "make sim     SEEDS=200 [FROM=1]: a whole cluster in simulation, one process a seed; sim-one SEED=n repeats one"
	@echo "make check   formatting, lints, docs, generated code, architecture, chart; writes nothing"
	@echo "make fix     formatting and what clippy can mend"
	@echo "make chaos   real cluster in network namespaces, one fault after the other for CHAOS_MINUTES (10; root)"
	@echo "make bench   warm and cold paths beside their floors, as a table and under target/bench/"
	@echo "make bench-cold   starts alone: sandboxes, first answers, memory, a burst; with a chart"
	@echo "make bench-control  the control plane with 1,000 simulated workers and 10,000 functions (WORKERS=n FUNCTIONS=n)"
	@echo "make bench-overload   ten times the capacity for a minute; make bench-functions   1, 100 and 1,000 functions"
	@echo "make bench-events   accepting event invocations, beside plain writes on the same disk; make bench-apis   requests through APIs"
	@echo "make bench-sqs   sends and receives of SQS, beside other servers (PEERS=\"NAME=URL ...\"); make bench-rules   10,000 rules on a bus"
	@echo "make bench-latency   from an event to its function; make bench-deployments   stacks and new code; make bench-idle-apis (SHAPE=\"3 2 2\")"
	@echo "make bench-metering   the cost of usage, metrics and logs; make bench-metrics   queries about a day of 1,000 functions"
	@echo "make bench-vpc   cold starts in a private network, beside those in the network of the worker"
	@echo "make bench-authorization   the CPU time of invocations by users and roles, beside those by the root"
	@echo "make bench-compare BASE=commit   the warm path of that commit and of this tree, by turns (two release builds; root)"
	@echo "make bench-report [BASE=commit] [PEERS=\"NAME=URL ...\"]   the same beside other servers; writes docs/internals/benchmarks.md"

setup:
	scripts/setup

runtimes: setup
	$(BUILD)
	target/$(PROFILE)/hearth runtime install python3.11 provided.al2023 --runtimes-dir $(RUNTIMES)

demo:
	scripts/demo

# The simulation takes what CPU time the other tests leave (the idle class of the scheduler): nothing in it depends on real time.
# Few cores leave less than it needs: it ends after the others. It sets nothing up, as the others may have apt at work.
test: SIM_PROFILE = dev
test: setup sim-build
	mkdir -p target/tmp
	scripts/setup $(TEST_PACKAGES)
	chrt --idle 0 $(MAKE) --no-print-directory --old-file=setup test-sim >target/tmp/test-sim.log 2>&1 & simulation=$$!; \
	trap 'kill $$simulation; exit 130' INT TERM; \
	{ $(MAKE) --no-print-directory --jobs=2 test-rust test-packs && $(MAKE) --no-print-directory test-e2e; } || { kill $$simulation; exit 1; }; \
	echo "The simulation goes on for some minutes (target/tmp/test-sim.log)."; \
	simulated=0; wait $$simulation || simulated=$$?; cat target/tmp/test-sim.log; exit $$simulated

test-rust: runtimes
	scripts/setup runc runsc
	cargo test --locked --workspace $(if $(filter release,$(PROFILE)),--release)

# Control groups of version 2 alone, whatever this host has: a Debian kernel in an emulated machine, minutes.
V2_SECONDS ?= 1200
test-v2: setup
	scripts/setup qemu-system-x86 busybox-static kmod cpio
	programs=$$(cargo test --locked --package hearth-worker --test sandbox_native --test sandbox_lifecycle --test sandbox_limits --no-run 2>&1 \
	  | tee /dev/stderr | sed -n 's/^ *Executable .*(\(.*\))$$/\1/p'); \
	scripts/v2/run $(V2_SECONDS) scripts/v2/tests $$(realpath $$programs)

# Packages of clients that only some runtimes need, the packs, the functions that are compiled.
define install_runtimes
	scripts/setup $(if $(shell command -v npm),,npm) $(if $(filter dotnet%,$(1)),mono-mcs) $(if $(filter java% python3.12,$(1)),$(if $(shell command -v mvn),,maven)) $(if $(filter java%,$(1)),$(if $(shell command -v javac),,default-jdk-headless))
	target/$(PROFILE)/hearth runtime install $(filter-out go,$(1)) --runtimes-dir $(RUNTIMES)
	scripts/build-functions $(1)
endef

# Every runtime that there is a recipe of: minutes to install the first time, so apart from what every change must pass.
test-runtimes: runtimes
	$(call install_runtimes,$(EVERY))
	HEARTH_TEST_RUNTIMES="$(EVERY)" $(PYTEST) tests/e2e/sandbox/test_runtimes.py

# Tests mostly wait: two files at a time take half as long, each with clusters of its own.
SIDE_BY_SIDE = --numprocesses 2 --dist loadfile

# The last four are a registry and what builds and pushes images, for tests/e2e/lambda/test_images.py.
TEST_PACKAGES = runc runsc postgresql prometheus awscli docker-registry umoci skopeo openssl

# The files that the end-to-end tests need besides the build. `make test` prepares them while the
# Rust tests run, because those mostly wait.
test-packs: runtimes
	scripts/setup $(TEST_PACKAGES)
	scripts/build-examples
	$(call install_runtimes,$(TESTED))

test-e2e: test-packs
	HEARTH_TEST_RUNTIMES="$(TESTED)" $(PYTEST) $(SIDE_BY_SIDE) tests/e2e $(patsubst %,--ignore=tests/e2e/%,extremes brokers sdks)

# Minutes: events while nodes are killed and a disk fills.
EVENTS ?= 50000
soak-events: runtimes
	EVENTS=$(EVENTS) $(PYTEST) -s tests/faults/test_event_faults.py tests/faults/test_source_faults.py

fuzz: runtimes
	HEARTH_FUZZ_REQUESTS=$(or $(REQUESTS),100000) $(PYTEST) -s tests/e2e/gateway/test_fuzz.py

fuzz-parsers: setup
	scripts/setup g++
	tests/fuzz/run $(or $(SECONDS),600) $(TARGETS)

test-extremes: runtimes
	$(PYTEST) -s tests/e2e/extremes

# RabbitMQ comes from Debian, Apache Kafka from Maven.
test-brokers: runtimes
	scripts/setup rabbitmq-server default-jre-headless openssl $(if $(shell command -v mvn),,maven)
	mvn --batch-mode --quiet --file tests/brokers/pom.xml dependency:copy-dependencies -DoutputDirectory=$(CURDIR)/target/kafka
	.venv/bin/pip install -q --disable-pip-version-check kafka-python==2.3.3 pika==1.5.2
	$(PYTEST) tests/e2e/brokers

# The applications name these runtimes.
test-apps: runtimes
	$(call install_runtimes,python3.13 python3.14 nodejs22.x nodejs24.x)
	HEARTH_PROFILE=$(PROFILE) .venv/bin/python tests/apps/run.py $(or $(APPS),../shared/apps)

test-sdks: runtimes
	$(call install_runtimes,nodejs22.x)
	$(PYTEST) tests/e2e/sdks

# `make test` has only four resource types.
test-app-updates: runtimes
	$(call install_runtimes,python3.13 python3.14 nodejs22.x nodejs24.x)
	HEARTH_PROFILE=$(PROFILE) .venv/bin/python tests/apps/updates.py $(or $(APPS),../shared/apps) $(SEQUENCES)

test-stacks: runtimes
	HEARTH_STACK_TYPES="$${HEARTH_STACK_TYPES:-.}" $(PYTEST) -s tests/e2e/cloudformation/test_stack_updates.py

test-faults: runtimes
	scripts/build-examples
	$(PYTEST) tests/faults

# The executable of an earlier commit is built in a worktree, which stays for the next time.
OLD ?= $(or $(BASE),HEAD~1)
OLD_TREE = target/old
old: setup
	commit=$$(git rev-parse --verify "$(OLD)^{commit}"); git worktree prune; \
	test -e $(OLD_TREE)/.git || git worktree add --detach $(OLD_TREE) $$commit; \
	git -C $(OLD_TREE) checkout --quiet --detach $$commit
	cd $(OLD_TREE) && cargo build --locked $(if $(filter release,$(PROFILE)),--release) --package hearth

test-upgrade: runtimes old
	HEARTH_OLD=$(OLD_TREE)/target/$(PROFILE)/hearth $(PYTEST) -s tests/e2e/cluster/test_upgrade.py

# The chart on a real cluster, with an image that its nodes can pull: nothing is built here.
test-k8s: setup
	VALUES="$(VALUES)" .venv/bin/python -m pytest -p no:cacheprovider -q -s tests/k8s

sim-build: setup
	$(SIM_BUILD)

sim: sim-build
	$(SIM_BIN) many $(FROM) $(SEEDS) $(JOBS)

sim-one: sim-build
	$(SIM_BIN) one $(SEED) $(if $(TRACE),--trace,)

sim-same: sim-build
	$(SIM_BIN) same $(FROM) $(SEEDS) $(JOBS)

# Those that once failed, one with events and one without twice, and the first 40. `make sim` has more.
test-sim: SIM_PROFILE = dev
test-sim: sim-build
	$(SIM_BIN) known tests/sim/seeds.txt $(JOBS)
	$(SIM_BIN) same 10 2 $(JOBS)
	$(SIM_BIN) many 1 40 $(JOBS)

# A binary of its own, with rules broken on purpose compiled in.
sim-mutants: setup
	cargo test --locked --package hearth-core --features planted-bugs --test permits_planted -- --nocapture
	CARGO_TARGET_DIR=target/mutants cargo build --locked --profile sim --package hearth-sim --features planted-bugs
	target/mutants/sim/hearth-sim mutants 60 $(JOBS)

# Debian has them in packages of their own, beside its compiler.
lints: setup
	cargo fmt --version >/dev/null && cargo clippy --version >/dev/null || scripts/setup rustfmt-web rust-web-clippy

check: lints
	cargo fmt --all --check
	cargo clippy --locked --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" cargo doc --locked --workspace --no-deps --quiet
	$(DEBUG_BUILD)
	HEARTH_BOTOCORE=$$(.venv/bin/python -c 'import botocore, os; print(os.path.dirname(botocore.__file__))') target/debug/xtask models --check
	cargo test --locked --quiet --workspace --test architecture
	scripts/check-helm

fix: lints
	cargo clippy --locked --workspace --all-targets --fix --allow-dirty --allow-staged
	cargo fmt --all
	HEARTH_WRITE=1 cargo test --locked --workspace --exclude hearth-fuzz --lib that_work

bench: PROFILE = release
bench: runtimes
	scripts/build-examples
	$(BENCH)

bench-cold: PROFILE = release
bench-cold: runtimes
	scripts/setup runc
	scripts/build-examples
	$(call install_runtimes,nodejs22.x)
	$(BENCH) cold

bench-control: PROFILE = release
bench-control: setup
	$(RELEASE_BUILD)
	target/release/bench-control

chaos: runtimes
	scripts/setup
	scripts/build-examples
	.venv/bin/python -m pytest -p no:cacheprovider -q tests/chaos
	HEARTH_PROFILE=$(PROFILE) .venv/bin/python tests/chaos/run.py

bench-overload bench-functions bench-events bench-apis bench-metering bench-rules bench-sqs: PROFILE = release
bench-overload bench-functions bench-events bench-apis bench-metering bench-rules bench-sqs: runtimes
	scripts/build-examples
	$(BENCH) $(@:bench-%=%) $(PEERS:%=--peer %)

# The clients are in Python, whose cost does not matter here. SHAPE has the numbers of controllers, workers and gateways.
bench-latency bench-deployments bench-idle-apis bench-metrics bench-vpc: PROFILE = release
bench-latency bench-deployments bench-idle-apis bench-metrics bench-vpc: runtimes
	HEARTH_PROFILE=$(PROFILE) .venv/bin/python tests/bench/$(subst -,_,$(@:bench-%=%)).py $(SHAPE)

bench-authorization: PROFILE = release
bench-authorization: runtimes
	scripts/setup wrk
	scripts/build-examples
	HEARTH_PROFILE=$(PROFILE) .venv/bin/python tests/bench/authorization.py

# The load generators and the other servers come from their own makers, at these versions.
PEERS_RUN = .venv/bin/python tests/bench/peers/run.py $(PEERS:%=--url %)
bench-compare bench-report: PROFILE = release
bench-compare: runtimes old
	scripts/setup wrk nginx-light
	scripts/build-examples
	$(PEERS_RUN) --base $(OLD)=$(OLD_TREE)/target/release/hearth

bench-report: runtimes $(if $(BASE),old)
	scripts/setup wrk nginx-light $(if $(shell command -v npm),,npm)
	target/release/hearth runtime install nodejs22.x --runtimes-dir $(RUNTIMES)
	scripts/build-examples
	@command -v go >/dev/null || { echo "bench-report: install Go 1.26 or newer, which builds vegeta and Knative's queue-proxy" >&2; exit 1; }
	GOBIN=$(CURDIR)/target/peers go install github.com/tsenart/vegeta/v12@v12.13.0
	GOBIN=$(CURDIR)/target/peers go install knative.dev/serving/cmd/queue@v0.50.0
	npm install --silent --prefix target/peers workerd@1.20261211.1
	.venv/bin/pip install -q --disable-pip-version-check ministack==1.5.33 matplotlib==3.11.2
	$(PEERS_RUN) --peers --write $(if $(BASE),--base $(BASE)=$(OLD_TREE)/target/release/hearth)
