# Callboard. `make help` lists the goals.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help

# One target folder for every clone: dependencies compile once per machine.
export CARGO_TARGET_DIR := $(or $(CARGO_TARGET_DIR),$(HOME)/.cache/callboard/target)
export CARGO_TERM_PROGRESS_WHEN ?= never

PROGRESS := .ci/progress
RELEASE := $(CARGO_TARGET_DIR)/release/callboard
SITE := $(CARGO_TARGET_DIR)/site
SHIPPED := $(CARGO_TARGET_DIR)/shipped/callboard

# Runs of the simulation in `make faults` (`make sim`); `make test-all` makes as many as fit into a minute.
SEEDS ?= 500
DOSE ?= full

.PHONY: help tools binaries build dist install test test-all test-crate test-one sim sdk sdk-all pictures conversations mutants \
	docs pages rehearsal upgrade-test pin faults faults-small faults-full soak demo bench cost bench-limits fuzz fmt lint audit package test-image image chart check-version push-image publish ci

help: ## this list
	@grep -hE '^[a-z-]+:.*## ' $(MAKEFILE_LIST) | sed -E 's/^([a-z-]+):.*## (.*)/  make \1\t\2/' | expand -t 18
	@echo
	@echo "  A goal installs what it lacks, and names it first: Debian packages with apt-get, most tools into ~/.cache/callboard."
	@echo "  Without apt-get, it names the packages for you to install."
	@echo
	@echo "  The first build of a machine takes 15 to 30 minutes on two cores; a fifth of that is for RocksDB."

tools:
	@.ci/packages python3
	@.ci/rocksdb

binaries: tools ## the one build that demo, test and sdk share, in the target folder's debug/
	@$(PROGRESS) cargo build --locked --workspace --bins

BIN := $(or $(CARGO_INSTALL_ROOT),$(CARGO_HOME),$(HOME)/.cargo)/bin
install: build ## the optimised binary and its benchmark, into cargo's bin folder
	@mkdir -p "$(BIN)"
	@install -v $(RELEASE) $(RELEASE)-bench "$(BIN)"

build: tools ## the optimised binary and its benchmark, in the target folder's release/
	@echo "compiling the optimised binary: the first time, 20 to 60 minutes on two cores"
	@$(PROGRESS) cargo build --locked --release -p callboard -p callboard-bench
	@echo "built: $(RELEASE)"

dist: tools ## the binary that is shipped, with profile-guided optimisation, in the target folder's shipped/ (90 minutes)
	@.ci/pgo

test: binaries ## the tests of actors, Raft and storage, the conformance of one node, a short simulation and a real cluster
ifeq ($(shell uname -s),Darwin)
	@echo "The simulation and the tests of processes need Linux. These are the tests of system calls, storage and replication."
	@.ci/test -p callboard-sys -p callboard-storage -p callboard-machine -p callboard-raft --lib
else
	@.ci/test --short
endif

test-all: test ## these, and then every other test that needs only this repository
	@.ci/packages faketime
	@.ci/test --long

test-crate: tools ## the unit tests of one crate: C=actors, C=ingress-core, C=node
	@.ci/test -p $(patsubst %-node,%,callboard-$(C)) --lib

test-one: binaries ## some tests of one program: T='-p callboard-tests --test cluster -- moves::'
	@.ci/test $(T)

package: tools ## an archive, a Debian package and a Python wheel of the shipped binary, tried out (PROFILE=dev: of the shared build)
	@.ci/packages python3-venv dpkg-dev
	@.ci/dist

image: ## the container image, with Docker: IMAGE=callboard names it
	@.ci/release image

sdk-all: test-image
test-image: tools ## runs the steps of the Dockerfile without Docker, and a node in the result (needs root)
	@.ci/packages buildah
	@.ci/test-image

chart: ## the Helm chart as an archive, in the target folder's packages/
	@tools=$$(.ci/conda $(filter kubernetes-helm=%,$(KUBERNETES))); PATH=$$tools:$$PATH .ci/release chart

# Steps of .github/workflows/release.yml.
check-version push-image publish:
	@.ci/release $@

sdk: PAIRS := console:: docs::of_python:: docs::the_site own:: projects::of_python blocks:: deadlocks:: orphans:: events::of_python:: workflows::of_python:: registry:: ingress:: oauth:: rehearsal::short
sdk: conversations ## published packages, unmodified: each actor host with the client of its own package, and clients of registries
sdk-all: conversations ## every actor host with every client, plain HTTP among them

pictures: PAIRS := console::
pictures: export CALLBOARD_PICTURES := $(CARGO_TARGET_DIR)/pictures
pictures: conversations build ## a picture of each page of the console, in the target folder's pictures/; replaces that of the README
	@modules=$$(.ci/sdk | sed -n 's/^CALLBOARD_SDK_PLAYWRIGHT=//p'); \
		NODE_PATH=$$modules node tests/sdk/console/readme.js $(RELEASE) deploy/docs/console.png

KUBERNETES := kubernetes-server=1.34.3 kubernetes-client=1.34.3 kubernetes-helm=4.2.0 etcd=3.4.16
sdk-all: export CALLBOARD_INCREMENTS := 10000
sdk-all: DATABASES := aiosmtpd redis postgresql etcd
conversations: binaries
	@.ci/packages python3-venv nodejs go java curl jq openssl procps iproute2 chromium promtool $(DATABASES)
	@$(if $(filter docs::%,$(or $(PAIRS),docs::)),$(MAKE) --no-print-directory docs)
	@variables=$$(.ci/sdk $(PAIRS)) && variables+=" CALLBOARD_SITE=$(SITE)" || exit; \
		$(if $(filter kubernetes::%,$(or $(PAIRS),kubernetes::)),variables+=" CALLBOARD_KUBERNETES=$$(.ci/conda $(KUBERNETES))";) \
		env $$variables .ci/test -p callboard-tests --test sdk -- --ignored --test-threads=3 $(PAIRS)

rehearsal: binaries ## an ordinary day of a shop in Python: a rollout, new workflow code, a backlog, restarts, growth with a split, and shrinking, under load
	@.ci/packages python3-venv nodejs go java promtool
	@env $$(.ci/sdk rehearsal::) $(PROGRESS) cargo test --locked -p callboard-tests --test sdk -- --ignored --nocapture rehearsal::whole

upgrade-test: binaries ## from an earlier commit to this build and back, under load, and the finish: FROM=58c269eb
	@.ci/packages faketime
	@earlier=$$(.ci/build-commit "$(FROM)"); CALLBOARD_EARLIER_BIN=$$earlier \
		$(PROGRESS) cargo test --locked -p callboard-tests --test upgrade -- --ignored --nocapture --test-threads=1 rolling::

pin: binaries ## lets a commit write the data that every later build must open: FROM=v0.5.0
	@.ci/packages faketime
	@earlier=$$(.ci/build-commit "$(FROM)"); CALLBOARD_EARLIER_BIN=$$earlier CALLBOARD_PIN=$$(git rev-parse --short=8 "$(FROM)^{commit}") \
		$(PROGRESS) cargo test --locked -p callboard-tests --test upgrade -- --ignored --nocapture pinned::

mutants: tools ## takes out each of the main safety rules: a test must go red (MUTANT=name tries one)
	@.ci/mutants $(MUTANT)

sim: tools ## whole clusters in one thread: every firewall of three nodes, and SEEDS=500; SEED=17 replays one
	@$(if $(SEED),CALLBOARD_SIM_SEED=$(SEED)) CALLBOARD_SIM_SEEDS=$(SEEDS) CALLBOARD_SIM_FROM=$(or $(FROM),1) \
	$(PROGRESS) cargo test --locked -p callboard-sim --test seeds -- --nocapture $(if $(SEED),all_promises,--include-ignored)

faults: faults-$(DOSE) ## every kind of fault, under load; writes tests/FAULTS.md (45 minutes; DOSE=small: 4, no table)

# The faults that `make test-all` leaves out. Some of them need root.
faults-small: binaries
	@.ci/packages nftables faketime
	@.ci/test -p callboard-tests --test faults -- --ignored --skip hour::

faults-full: sim build
	@.ci/packages nftables faketime
	@CALLBOARD_BIN=$(RELEASE) .ci/faults

soak: export CALLBOARD_TIME_LIMITS := 1
soak: build ## what takes long: services come and go, bits rot, a million actors and workflows, a backlog of workflows, large joins, a large registry, an hour of mixed load (two hours)
	@CALLBOARD_BIN=$(RELEASE) $(PROGRESS) cargo test --locked -p callboard-tests --test machine -- --ignored --nocapture --test-threads=1
	@CALLBOARD_BIN=$(RELEASE) $(PROGRESS) cargo test --locked -p callboard-tests --test cluster -- --ignored --nocapture thirty::
	@CALLBOARD_BIN=$(RELEASE) $(PROGRESS) cargo test --locked -p callboard-tests --test cluster -- --ignored --nocapture --test-threads=1 backlog:: far_join:: gateways:: splits::
	@CALLBOARD_BIN=$(RELEASE) $(PROGRESS) cargo test --locked -p callboard-tests --test workflows -- --ignored --nocapture --test-threads=1 million:: backlog::
	@CALLBOARD_LOG=off $(MAKE) --no-print-directory sim SEED=500000400
	@servers=$$(.ci/conda seaweedfs=4.18) && CALLBOARD_WEED=$$servers/weed CALLBOARD_BIN=$(RELEASE) \
		$(PROGRESS) cargo test --locked -p callboard-tests --test cluster -- --ignored --nocapture backup::
	@CALLBOARD_BIN=$(RELEASE) $(PROGRESS) cargo test --locked -p callboard-tests --test faults -- --ignored --nocapture hour::

# With `--workspace`, the libraries get the same features as in `binaries`, so the tests compile none of them again.
demo: tools ## a cluster under load loses a node, grows and shrinks, in a minute; it runs on after it (KEEP=0 stops it)
	@$(PROGRESS) cargo build --locked --workspace --bin callboard --bin callboard-demo
	@KEEP=$(KEEP) $(CARGO_TARGET_DIR)/debug/callboard-demo

bench: dist ## speed of the shipped binary: a node, three nodes and the ingress beside a plain proxy, pub/sub beside NATS; workflows; a link
	@$(SHIPPED) bench
	@.ci/packages nats
	@$(SHIPPED) bench pubsub --nats-server /usr/sbin/nats-server
	@$(SHIPPED) bench workflow
	@$(PROGRESS) cargo bench --locked -p callboard-bench --bench peer
	@$(MAKE) --no-print-directory bench-limits

cost: build ## instructions, allocations, system calls and context switches of a request, with their change; rewrites tests/COST.md
	@.ci/packages valgrind
	@$(RELEASE) bench cost --duration 15s --record tests/COST.md

bench-limits: build ## the tests with an upper limit on real time, one at a time, with the optimised binary (needs an idle machine)
	@.ci/packages nftables faketime
	@CALLBOARD_BIN=$(RELEASE) $(PROGRESS) .ci/bench-limits
	@.ci/test -p callboard-raft --lib -- --ignored --test-threads=1 time_limit_test::

# cargo-fuzz sets RUSTFLAGS, which hides those of .cargo/config.toml, and a sanitizer would go into RocksDB as well: either
# compiles it another time. The product has no unsafe code that a sanitizer could watch. What is built is instrumented, so
# it has a target folder of its own.
fuzz: export RUSTC_BOOTSTRAP := 1
fuzz: export RUSTFLAGS := $(if $(filter x86_64,$(shell uname -m)),-C target-cpu=x86-64-v2)
fuzz: export CARGO_TARGET_DIR := $(CARGO_TARGET_DIR)-fuzz
SECONDS ?= 60
fuzz: tools ## every decoder, or one: TARGET=api_route SECONDS=60 (tests/fuzz/seeds has a folder for each)
	@command -v cargo-fuzz >/dev/null || { echo "installing cargo-fuzz into cargo's bin folder"; RUSTFLAGS= cargo install --locked cargo-fuzz; }
	@cp Cargo.lock tests/fuzz/
	@cd tests; for body in $(or $(TARGET),$$(ls fuzz/seeds)); do \
		echo "== $$body, $(SECONDS) s"; \
		mkdir -p "fuzz/corpus/$$body" "fuzz/artifacts/$$body"; \
		FUZZ_BODY=$$body ../.ci/rocksdb --all ../$(PROGRESS) \
			cargo fuzz run --sanitizer none body "fuzz/corpus/$$body" "fuzz/seeds/$$body" -- \
			-artifact_prefix="fuzz/artifacts/$$body/" -max_total_time=$(SECONDS) -timeout=10 \
			-rss_limit_mb=512 -print_final_stats=1; \
	done

docs: ## the documentation site, in the target folder's site/ (needs micromamba)
	@tools=$$(.ci/conda mdbook=0.5.2) && "$$tools/mdbook" build deploy/docs --dest-dir "$(SITE)"
	@echo "built: $(SITE)/index.html"

pages: binaries ## rewrites the generated reference in deploy/docs, and the programs that its pages include
	@.ci/pages $(CARGO_TARGET_DIR)/debug/callboard

fmt: ## formats the source
	@cargo fmt --all

# actionlint would also run shellcheck and pyflakes where a machine has them, in any version.
LINTERS := actionlint=1.7.12 cargo-deny=0.19.0
lint: tools ## formatting, workflows, licences and sources of libraries, clippy and rustdoc; warnings are errors (needs micromamba)
	@cargo fmt --all --check
	@tools=$$(.ci/conda $(LINTERS)) && \
		"$$tools/actionlint" -shellcheck= -pyflakes= .github/workflows/*.yml && \
		"$$tools/cargo-deny" --frozen check --config .cargo/deny.toml licenses sources
	@$(PROGRESS) cargo clippy --locked --workspace --all-targets -- -D warnings
	@RUSTDOC="$(CURDIR)/.ci/rustdoc" RUSTDOCFLAGS='-D warnings' \
		$(PROGRESS) cargo doc --locked --workspace --lib --no-deps --document-private-items

audit: ## looks for the libraries of Cargo.lock in the RustSec database, which it fetches from GitHub (needs micromamba)
	@tools=$$(.ci/conda $(LINTERS)); "$$tools/cargo-deny" --locked check --config .cargo/deny.toml advisories

ci: ## what must pass before anything lands
	@.ci/run
