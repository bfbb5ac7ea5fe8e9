# What people and CI run. `make` alone lists it.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DEFAULT_GOAL := help
# Cargo and the runner use all cores by themselves.
.NOTPARALLEL:

cargo := cargo
runner := python3 -B tools/runner/run.py
target := $(or $(CARGO_TARGET_DIR),target)
debug := $(target)/debug/highwater
release := $(target)/release/highwater

# The demo and `make test` share one build. In a fresh clone it is the unoptimized one, which is ready soonest.
PROFILE := $(if $(or $(wildcard $(debug)),$(filter ci ci-rest,$(MAKECMDGOALS))),dev,demo)
program := $(target)/$(patsubst dev,debug,$(PROFILE))/highwater
# librdkafka ignores cargo's profile, and would be optimized.
in_profile := $(if $(filter demo,$(PROFILE)),CFLAGS="$(CFLAGS) -O0 -g0")

# With LINT=while-building, Clippy compiles our crates. On a cold build that saves the separate pass of `cargo clippy` over all dependencies.
ifeq ($(LINT),while-building)
export RUSTC_WORKSPACE_WRAPPER := $(abspath tools/lint/clippy.sh)
clippy := $(cargo) build --locked --tests --examples --bench '*'
else
clippy := $(cargo) clippy --locked --all-targets -- -D warnings
endif

.PHONY: help build program demo demo-kafka test ci ci-rest check quick unit profiling test-connectors page superset api-fuzz kills drill trial alerts sim soak release wagtail scoring fuzz bench bench-topics bench-threads bench-views bench-handover bench-mirror bench-everyday bench-tpch bench-python bench-lake bench-connectors bench-updating install docs dist wheel deny

help: ## List these targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / { printf "  make %-16s %s\n", $$1, $$2 }' Makefile

build: ## Build the program for development
	@tools/need.sh build
	$(cargo) build --locked --bin highwater

program:
	@tools/need.sh build
	@[ -x $(program) ] || printf '%s\n' "Building Highwater takes up to 15 minutes on 2 cores." \
	  "To use a program that you already have, run: make demo HIGHWATER=PATH"
	$(in_profile) $(cargo) build --locked --profile $(PROFILE) --bin highwater

demo: $(if $(HIGHWATER),,program) ## Count words across 2 processes, on Highwater's own broker; HIGHWATER=PATH skips the build
	@HIGHWATER="$(or $(HIGHWATER),$(program))" tools/demo.sh

demo-kafka: $(if $(HIGHWATER),,program) ## The same on a real Apache Kafka
	@tools/need.sh kafka
	@HIGHWATER="$(or $(HIGHWATER),$(program))" tools/demo.sh --kafka

test: ## The quick tests, which need no server; with TEST=text, all tests that have it in their name
	@tools/need.sh quick
	$(in_profile) $(runner) --profile $(PROFILE) $(or $(TEST),--tier test)

ci: test ci-rest ## Everything that CI runs: make test, the linters, and the tests that are costly or need a server

ci-rest: check
	@tools/need.sh test
	$(in_profile) $(runner) --profile $(PROFILE) --tier ci

check: ## Formatting, lints and types of all languages, without running a test
	@tools/need.sh check
	$(cargo) fmt --all --check
	tools/lint/check.sh
	$(clippy)

quick: ## Inline tests, plans, SQL results and error messages; TEST=text selects by name
	@tools/need.sh quick
	$(in_profile) $(runner) --profile $(PROFILE) --quick $(TEST)

unit: ## The inline tests of all crates, or those with TEST in their name
	$(cargo) test --locked --lib -- $(TEST)

# A profile of its own would build all dependencies again. Cargo compiles only our own crates incrementally.
profiling: ## An optimized program with symbols, which is soon built again after an edit
	@tools/need.sh build
	CARGO_INCREMENTAL=1 $(cargo) build --locked --release --bin highwater --config profile.release.package.highwater.strip=false
	mkdir -p $(target)/profiling
	ln -f $(release) $(target)/profiling/highwater

test-connectors: ## The connectors against all their servers, the slow tests included
	@tools/need.sh test
	$(runner) --slow --program connectors $(TEST)

page: build ## Test the web console in a real browser: needs Node.js and Chromium
	HIGHWATER=$(abspath $(debug)) tools/page/check.sh

superset: build ## Compare the charts of Apache Superset on the PostgreSQL port and on PostgreSQL: needs Python 3.11, because Superset pins an old pandas
	python3.11 -m venv target/superset
	target/superset/bin/pip install -q --no-compile -r tools/superset/requirements.txt
	target/superset/bin/python tools/superset/charts.py $(debug)

api-fuzz: build ## Send generated requests to a server of its own: needs Schemathesis
	HIGHWATER=$(debug) tools/api/fuzz.sh $(if $(SEED),--seed $(SEED))

kills: ## Kill a server and its pipeline on a real Kafka for MINUTES=20, with SEED=n, and find each row once
	@tools/need.sh kafka
	HIGHWATER_SOAK=1 $(if $(SEED),HIGHWATER_SEED=$(SEED)) HIGHWATER_KILL_SECONDS=$$((60 * $(or $(MINUTES),20))) \
	  $(cargo) test --locked --test program server::kills -- --include-ignored --nocapture

drill: ## Routine events on three servers and three brokers: SEED=n, EVENTS=a,b; HIGHWATER=PATH skips the build
	@tools/need.sh drill
	$(if $(HIGHWATER),,tools/need.sh build && $(cargo) build --locked --release --bin highwater)
	@tools/drill/run.sh $(or $(HIGHWATER),$(release)) $(if $(SEED),--seed $(SEED)) $(if $(EVENTS),--events $(EVENTS)) $(WITH)

trial: ## A cluster on network namespaces, as root: TRIAL=chaos, failover or restarts; SEED=n
	@tools/need.sh test && tools/need.sh kafka
	$(cargo) build --locked --release --bin highwater
	tools/cluster/trials.py $(or $(TRIAL),chaos) $(release) $(if $(SEED),--seed $(SEED))

alerts: ## Check and test the alert rules in deploy/: needs promtool, which comes with Prometheus
	promtool check rules deploy/alerts.yml
	promtool test rules deploy/alerts.test.yml

sim: ## More simulated runs than CI has: SEEDS=n of them, or SEED=n to see one again
	@tools/need.sh build
	HIGHWATER_SOAK=1 $(if $(SEED),HIGHWATER_SEED=$(SEED)) $(if $(SEEDS),HIGHWATER_RUNS=$(SEEDS)) \
	  $(cargo) test --locked --test suite sim:: -- --nocapture

# With `exec`, the runner gets the signal that stops make, and stops the servers of its part.
in_parts := exec python3 -uB tools/release/main.py
part_options = $(if $(RELEASE_DIR),--folder "$(RELEASE_DIR)") $(if $(PARTS),--parts $(PARTS)) $(WITH)

soak: ## All tests at full depth with fresh seeds, a minute of further seeds (or SEEDS=n) for each property, and a server for MINUTES=60; resumes, or runs PARTS=a,b
	@$(if $(filter --list,$(WITH)),true,tools/need.sh test && tools/need.sh release)
	@$(in_parts) soak $(if $(MINUTES),--minutes $(MINUTES)) $(if $(SEEDS),--seeds $(SEEDS)) $(part_options)

release: ## Install the archive and the wheel, then test and measure that program; resumes, or runs PARTS=a,b; WITH=--list shows the results
	@$(if $(filter --list,$(WITH)),true,tools/need.sh release)
	@$(in_parts) release $(if $(PREVIOUS),--previous "$(PREVIOUS)") $(if $(SEED),--seed $(SEED)) $(part_options)

wagtail: ## Wagtail's migrations under a mirror, with writes and kills: SEED=n; HIGHWATER=PATH skips the build
	@tools/need.sh test
	$(if $(HIGHWATER),,$(cargo) build --locked --release --bin highwater)
	for from in postgres mysql; do for into in postgres mysql; do \
	  tools/wagtail/run.sh $(or $(HIGHWATER),$(release)) $$from $$into $(if $(SEED),--seed $(SEED)) || exit; done; done
	tools/wagtail/run.sh $(or $(HIGHWATER),$(release)) postgres lakes $(if $(SEED),--seed $(SEED))

scoring: build ## Deploy, retrain, roll back and kill examples/scoring from a wheel: needs Python, Java and Maven
	HIGHWATER=$(abspath $(debug)) tools/scoring/check.sh

fuzz: ## Feed a decoder until it fails or you stop it: make fuzz TARGET=log
	@command -v cargo-fuzz >/dev/null || { echo "cargo-fuzz is missing: cargo install --locked cargo-fuzz" >&2; exit 1; }
	cp fuzz/manifest.toml fuzz/Cargo.toml
	cp Cargo.lock fuzz/Cargo.lock
	cd fuzz && $(cargo) run --bin seeds
	$(cargo) fuzz run --sanitizer none $(or $(TARGET),log) -- -rss_limit_mb=2048 -timeout=5

bench: ## Build for speed and measure this machine, RUNS=5 times; needs 25 GB of disk
	@tools/need.sh build
	$(cargo) build --locked --release --bin highwater
	@$(release) dev bench all large-state $(if $(RUNS),--runs $(RUNS))

bench-topics: ## Five jobs from topic to topic beside kcat and Flink; needs Python, a JDK, Maven and kcat
	@tools/need.sh build
	$(cargo) build --locked --release --bin highwater
	@benches/topics/run.sh $(release) $(WITH)

bench-threads: ## The CPU time of each thread on 16 workers, and the speedup that it allows; needs Python
	@tools/need.sh build
	$(cargo) build --locked --release --bin highwater
	@benches/threads/run.sh $(release) $(WITH)

bench-views: ## Queries of a materialized view beside PostgreSQL; needs Python and PostgreSQL
	@tools/need.sh build
	$(cargo) build --locked --release --bin highwater
	@benches/views/run.sh $(release) $(WITH)

bench-handover: ## Pauses of the output during changes and kills, for six kinds of state; needs Python and micromamba
	@tools/need.sh build
	$(cargo) build --locked --release --bin highwater
	@benches/handover/run.sh $(release) $(WITH)

bench-mirror: ## A mirror of 1,000 tables on distant servers, and one of pgbench; needs Python and PostgreSQL
	@tools/need.sh build
	$(cargo) build --locked --release --bin highwater
	@benches/mirror/run.sh $(release) $(WITH)

bench-everyday: ## Everyday jobs beside DuckDB, live with WITH=--live, beside Flink with WITH=--flink; needs Python
	@tools/need.sh build
	$(cargo) build --locked --release --bin highwater
	@benches/everyday/run.sh $(release) $(WITH)

bench-tpch: ## TPC-H's queries over files beside DuckDB, as views with WITH=--views; needs Python
	@tools/need.sh build
	$(cargo) build --locked --release --bin highwater
	@benches/tpch/run.sh $(release) $(WITH)

bench-python: ## Functions and sources in Python beside Bytewax, Pathway and a plain loop; needs Python 3.11, and installs 1.5 GB
	@tools/need.sh build
	$(cargo) build --locked --release --bin highwater
	@benches/python/run.sh $(release)

bench-lake: ## Iceberg and Delta: appends beside plain Parquet, upserts into 50 M keys, and the growth of the log; needs Python and 10 GB of disk
	@tools/need.sh build
	$(cargo) build --locked --release --bin highwater
	@python3 -B benches/lake/main.py $(release)
	@python3 -B benches/lake/scattered.py $(release)

bench-connectors: ## Sinks and the change stream beside their bare clients, on servers of their own
	@tools/need.sh test
	$(cargo) build --locked --release --bin highwater
	@HIGHWATER=$(release) tools/bench-connectors.sh

bench-updating: ## Results that change beside DataFusion's batch answer over the same rows, and the memory that they take
	@tools/need.sh build
	$(cargo) bench --locked --bench updating

# where a user's own completions and manual are looked for
share := $(or $(XDG_DATA_HOME),$(HOME)/.local/share)

install: ## Build for speed and install `highwater`, its completions and its manual
	@tools/need.sh build
	$(cargo) install --locked --path .
	mkdir -p $(share)/bash-completion/completions $(share)/zsh/site-functions $(share)/fish/vendor_completions.d
	$(release) dev completions bash > $(share)/bash-completion/completions/highwater
	$(release) dev completions zsh > $(share)/zsh/site-functions/_highwater
	$(release) dev completions fish > $(share)/fish/vendor_completions.d/highwater.fish
	$(release) dev man $(share)/man/man1

docs: ## The manual as a site with search, in target/docs/site; needs Python
	@tools/docs/build.sh

dist: ## An archive that runs on a bare Debian, with its checksum, in dist/
	@tools/need.sh dist
	@tools/dist.sh

wheel: ## A wheel for pip with the program inside, in dist/; needs Python
	@tools/need.sh dist
	"$$(tools/python.sh)" -m pip wheel --verbose --no-deps --disable-pip-version-check --wheel-dir dist .

deny: ## Licences, sources and advisories of all dependencies
	@command -v cargo-deny >/dev/null || { echo "cargo-deny is missing: cargo install --locked cargo-deny" >&2; exit 1; }
	$(cargo) deny check
