# make cluster       start three members with TLS; needs only Python 3.11+
#                    NODES=5 starts five; ARGS=--help lists all options
# make playground    serve a cluster that runs in a browser tab, on port 2377
# make install       install miniraft into .venv, as the other targets do
# make docs          build the documentation as a site, in build/site
# make image         build the container image
# make bench         compare the speed with etcd's
# make check         check formatting and types, test the packages without I/O
# make test          the same, the other quick tests, and a few real clusters
# make test-changed  the tests that your changes affect; ARGS=--list names them
# make test-core     what CI runs: `make test`, and each part's main tests
#                    ARGS=--help lists its stages; ARGS=--resume continues
# make test-all      every test, and fresh seeds for MINUTES=30; the same ARGS
# make test-drills   every drill with each of its causes
# make test-lowest   the quick start with the lowest versions of dependencies
# make test-chart    the Helm chart: see docs/internals/how-it-is-tested.md
# make test-chart-situations  upgrade and repair Helm releases in trouble
# make etcd          download the real etcd for Linux, to compare with
# make lock          update constraints.txt; needs uv
PYTHON ?= python3
CONSTRAINTS ?= constraints.txt
VENV := .venv
BIN := $(VENV)/bin

.PHONY: help install cluster check test test-changed test-core test-all test-drills test-chart test-chart-situations test-lowest lint lint-python proto docs playground bench image etcd lock clean

help:
	@sed -n '/^#/!q; s/^# //p' Makefile

# Tests call make too, and these are not meant for that.
unexport ARGS
# With cached bytecode, members start three times as fast.
unexport PYTHONDONTWRITEBYTECODE
# `python -m tests.gate` and others are found in the working directory.
unexport PYTHONSAFEPATH
# Nothing is written outside the checkout and the temporary directory.
export PIP_NO_CACHE_DIR = 1
# The markers of the tests that are slow, or need more than Python
LONG := slow or programs or nightly
# Tests of the packages that do no I/O
WITHOUT_IO := tests/test_architecture.py tests/raft tests/storage tests/member tests/http

# Shows one short line for each package. Errors go to stderr; the last line passes pip's exit code through the pipe.
define pip_install
{ $(BIN)/python -m pip install --disable-pip-version-check --editable $(1); echo "exit $$?"; } | \
while read -r verb subject rest; do case "$$verb $$subject" in \
	Collecting*) echo "  fetching $${subject%%[<>=!~]*}";; \
	"Installing collected") echo "  installing";; \
	exit*) exit "$$subject";; \
esac; done
endef

# After an interruption, pip takes a half-installed package for a complete one, so all are installed again.
UNFINISHED := $(VENV)/installing
REPAIR := $(if $(wildcard $(UNFINISHED)),--force-reinstall pip)

define install_editable
	@$(PYTHON) -c 'import sys; sys.exit("Python 3.11 or newer is needed, this is %s; try: make PYTHON=python3.13" % sys.version.split()[0] if sys.version_info < (3, 11) else 0)'
	@mkdir -p $(VENV) && touch $(UNFINISHED)
	@[ -e $(VENV)/installed ] || $(PYTHON) -m venv $(VENV)
	@echo 'Installing miniraft into $(VENV). This takes a minute, the first time only.'
	@$(call pip_install,$(1) $(REPAIR))
	@rm $(UNFINISHED)
	touch $(sort $(VENV)/installed $@)
endef

# An empty file that records the last install; a newer pyproject.toml triggers the next one.
$(VENV)/installed: pyproject.toml
	$(call install_editable,.)

$(VENV)/installed-test: pyproject.toml constraints.txt
	$(call install_editable,'.[test]' --constraint $(CONSTRAINTS))

$(VENV)/installed-dev: pyproject.toml constraints.txt
	$(call install_editable,'.[dev]' --constraint $(CONSTRAINTS))
	@touch $(VENV)/installed-test

$(VENV)/installed-playground: pyproject.toml
	$(call install_editable,'.[playground]')

install: $(VENV)/installed

cluster: $(VENV)/installed
	$(BIN)/miniraft cluster $(if $(NODES),--nodes $(NODES)) $(ARGS)

PYTEST = $(BIN)/pytest --numprocesses $(WORKERS) --dist loadfile --no-loadscope-reorder --limit-hangs

# Runs the slow type check in parallel with the quick tests. Its output is shown only if it has failed, so
# that otherwise the output ends with pytest's result.
define pytest_and_lint
	@mkdir -p build
	@$(MAKE) --no-print-directory $(1) >build/lint.txt 2>&1 & \
	$(PYTEST) $(2); tests=$$?; \
	wait $$!; lint=$$?; [ $$lint = 0 ] || cat build/lint.txt; exit $$((tests + lint))
endef

# Without a path or -m, pytest chooses the quick tests: see tests/conftest.py.
test: WORKERS = $(shell PYTHONSAFEPATH= $(BIN)/python -m tests.gate.workers)
test: $(VENV)/installed-test
	$(call pytest_and_lint,lint-python)

test-changed: $(VENV)/installed-dev
	$(BIN)/python -m tests.gate.changed $(ARGS)

test-core: $(VENV)/installed-dev
	$(BIN)/python -m tests.gate $(ARGS)

test-all: $(VENV)/installed-dev
	$(BIN)/python -m tests.gate --all $(ARGS)

# Every drill with each of its causes, typed into zsh
test-drills: $(VENV)/installed-dev
	MINIRAFT_DRILL_MATRIX=1 $(BIN)/pytest tests/learn/drills/test_drills.py tests/learn/drills/course_lines.py tests/kubernetes/test_*_drill*.py

test-chart: $(VENV)/installed-dev
	$(BIN)/pytest -m '$(LONG)' tests/chart

test-chart-situations: $(VENV)/installed-dev
	$(BIN)/pytest tests/chart/situations.py tests/chart/situations_from_bitnami.py

# These tests do not wait for other processes.
check: WORKERS = auto
check: $(VENV)/installed-test
	$(call pytest_and_lint,lint,-m 'not ($(LONG))' $(WITHOUT_IO))

# An environment of its own, with each `name>=version` of the dependencies as `name==version`.
LOWEST := build/lowest
$(LOWEST)/installed: pyproject.toml
	$(PYTHON) -m venv --clear $(LOWEST)
	sed -n '/^dependencies/,/^]/s/^ *"\([A-Za-z0-9_-]*\)>=\([0-9.]*\).*/\1==\2/p' $< >$(LOWEST)/versions.txt
	sed -n '/^hypothesis==/p; /^pytest/p' $(CONSTRAINTS) >>$(LOWEST)/versions.txt
	$(LOWEST)/bin/pip install --quiet --disable-pip-version-check --no-compile \
		--constraint $(LOWEST)/versions.txt --editable . hypothesis pytest pytest-timeout
	touch $@

# An environment holds absolute paths: in a moved clone it is broken, and in a copy it runs the original's code.
# If pyvenv.cfg says that it was created elsewhere, the next installation begins by removing it.
if_moved = $(shell origin=$$(sed -n 's|^command = .* -m venv [^/]*||p' $(1)/pyvenv.cfg 2>/dev/null); \
	[ -z "$$origin" ] || [ "$$origin" -ef $(1) ] || echo $(1)/moved)
$(addprefix $(VENV)/,installed installed-test installed-dev installed-playground): $(call if_moved,$(VENV))
$(LOWEST)/installed: $(call if_moved,$(LOWEST))
.PHONY: $(VENV)/moved $(LOWEST)/moved
$(VENV)/moved $(LOWEST)/moved:
	@echo 'This clone was moved or copied, so $(@D) is installed again.'
	rm -rf $(@D)

test-lowest: $(LOWEST)/installed
	$(LOWEST)/bin/pytest tests/test_dependencies.py 'tests/documentation/test_commands.py::test_the_readme[bash]' \
		'tests/documentation/test_commands.py::test_a_whole_page[docs/learning/guide.md]'

lint: lint-python
	$(BIN)/python -m tests.check_javascript

lint-python: $(VENV)/installed-test
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy
	$(BIN)/python proto/generate.py --check

proto: $(VENV)/installed-test
	$(BIN)/python proto/generate.py

# Builds build/site. Fails on a broken link and on a flag, command or metric without a description.
docs: $(VENV)/installed-dev
	$(BIN)/python -m docs.tools.build

# Builds build/playground, static files for any web server, and serves it on 127.0.0.1. To change the port: ARGS=2387
playground: $(VENV)/installed-playground
	$(BIN)/miniraft playground --output build/playground --port 2377 $(ARGS)

# Lists missing programs, if any. For a short run: make bench ARGS=--quick
bench: $(VENV)/installed-dev
	$(BIN)/python -m benchmarks $(ARGS)

image:
	docker build --tag miniraft .

ETCD_RELEASES ?= https://github.com/etcd-io/etcd/releases/download
ARCHITECTURE = $(if $(filter aarch64 arm64,$(shell uname -m)),arm64,amd64)
etcd: build/etcd/bin/etcd build/etcd/old/bin/etcd build/etcd/early/bin/etcd
build/etcd/bin/etcd: RELEASE = v3.5.30
build/etcd/old/bin/etcd: RELEASE = v3.4.23
build/etcd/early/bin/etcd: RELEASE = v3.4.16
build/etcd/bin/etcd build/etcd/old/bin/etcd build/etcd/early/bin/etcd:
	@[ "$$(uname -s)" = Linux ] || { echo 'These are Linux programs. Install etcd 3.5, and set MINIRAFT_REAL_ETCD to its directory.' >&2; exit 1; }
	curl --fail --location --create-dirs --output build/etcd/$(RELEASE).tar.gz \
		$(ETCD_RELEASES)/$(RELEASE)/etcd-$(RELEASE)-linux-$(ARCHITECTURE).tar.gz
	mkdir -p $(@D)
	tar --extract --gzip --strip-components=1 --directory $(@D) --file build/etcd/$(RELEASE).tar.gz

lock:
	uv pip compile --quiet --upgrade --universal --python-version 3.11 --extra dev --no-annotate \
		--custom-compile-command 'make lock' --output-file constraints.txt pyproject.toml

clean:
	rm -rf $(VENV) build .mypy_cache .ruff_cache .pytest_cache .hypothesis
