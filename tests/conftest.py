"""The environment, the implied markers and the order of all tests."""

import contextlib
import gc
import importlib
import os
import platform
import re
import signal
import socket
import tempfile
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from miniraft.server.network.descriptors import raise_descriptor_limit
from tests.gate import core, durations, failures, hangs, real_time
from tests.support import requirements
from tests.support.environment import clean_environment

pytest.register_assert_rewrite(
    "tests.support.introduction", "tests.foreign.backpressure.workloads", "tests.late_writes.programs"
)

# pytest chooses the colours of its own output later, when these variables are gone.
_COLOUR = "no" if os.environ.get("NO_COLOR") else "yes" if os.environ.get("FORCE_COLOR") else "auto"
clean_environment()

# The real etcd and its tools are written in Go: on one processor and with hardly any garbage collection, a
# server needs a fifth less processor time, and a command half.
os.environ |= {"GOMAXPROCS": "1", "GOGC": "off", "GOMEMLIMIT": "200MiB"}
if platform.machine() in ("aarch64", "arm64"):
    os.environ["ETCD_UNSUPPORTED_ARCH"] = "arm64"  # or etcd 3.4 exits

# Parsing the system's bundle of certificate authorities takes 0.1 s, in each process that imports aiohttp.
# Tests create their own authorities.
os.environ["SSL_CERT_FILE"] = os.devnull

# macOS begins with 256 open files, and `free_ports` alone holds more.
raise_descriptor_limit()

# In macOS's temporary folder, `tmp_path` is too long for a Unix socket. Tests also put it into URLs.
if not re.fullmatch(r"[A-Za-z0-9_./-]{,40}", os.path.realpath(tempfile.gettempdir())):
    os.environ.setdefault("PYTEST_DEBUG_TEMPROOT", "/tmp")

# With the default of 700, a twentieth of the time goes to garbage collection.
gc.set_threshold(50_000)

# A shell starts background jobs with SIGINT ignored, and child processes would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)
# So does `nohup` with SIGHUP. A handler protects this process as well, and programs do not inherit it.
if hasattr(signal, "SIGHUP") and signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
    signal.signal(signal.SIGHUP, lambda *_: None)

# How long an example takes says more about the machine than about the code.
settings.register_profile(
    "miniraft", derandomize=True, deadline=None, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("miniraft")
# Hypothesis derives most examples from the previous one by a small change, so long sequences mostly repeat
# each other: of 1,872 requests, 334 were distinct. Under another name, its backend draws each one anew.
providers.AVAILABLE_PROVIDERS["independent"] = providers.AVAILABLE_PROVIDERS["hypothesis"]
# It also draws the literals of every module that has been imported, so the examples of a test would depend on
# which other tests are collected. No setting turns that off.
providers._get_local_constants = lambda: providers._local_constants


def _has_no_selection(config):
    """Whether pytest was given neither a path nor -m. An empty -m selects all tests."""
    has_marker = config.known_args_namespace.markexpr or "-m" in config.invocation_params.args
    return config.args_source != pytest.Config.ArgsSource.ARGS and not has_marker


def pytest_addoption(parser):
    parser.addoption("--limit-hangs", action="store_true", help="give no test more than three minutes")


def pytest_report_header(config):
    if _has_no_selection(config):
        return "Running only the quick tests. For others, give a path or -m, or run `make test-core`."
    return []


def pytest_configure(config):
    if _has_no_selection(config):
        config.option.markexpr = requirements.QUICK
    if config.option.color == "auto":
        config.option.color = _COLOUR
    config.pluginmanager.register(durations.Plugin(config))
    config.pluginmanager.register(failures.Plugin(config))
    config.pluginmanager.register(real_time)
    if config.getoption("limit_hangs", default=False):
        config.pluginmanager.register(hangs.Plugin(config))
    if config.getoption("hypothesis_seed") is not None:  # which `derandomize` would override
        settings.register_profile("seeded", settings.get_profile("miniraft"), derandomize=False)
        settings.load_profile("seeded")


def pytest_sessionstart(session):
    """Imports the test modules, each worker starting at a different one.

    In a fresh clone, pytest takes ten seconds to compile them. This way the workers share that work, instead
    of each doing all of it.
    """
    worker = getattr(session.config, "workerinput", None)
    if worker is None:
        return
    directories = [Path(argument.partition("::")[0]).absolute() for argument in session.config.args]
    files = sorted(file for directory in directories for file in directory.rglob("test_*.py"))
    begin = len(files) * int(worker["workerid"].removeprefix("gw")) // worker["workercount"]
    for file in files[begin:] + files[:begin]:
        with contextlib.suppress(Exception):  # pytest reports it when it collects the file
            importlib.import_module(".".join(file.relative_to(session.config.rootpath).with_suffix("").parts))


@pytest.fixture(scope="session")
def other_programs():
    """Gives tests the marker `programs`. A fixture that needs more than Python asks for this one."""


@pytest.fixture
def tmp_path(tmp_path, request):
    """pytest's directory; or one in build/, if the test executes files there and the mount forbids that."""
    noexec = getattr(os, "ST_NOEXEC", 0)  # only Linux reports it
    if (
        noexec
        and request.node.get_closest_marker("executes_tmp_path")
        and os.statvfs(tmp_path).f_flag & noexec
    ):
        # Other tests stay out of the checkout, whose path may be too long for a Unix socket.
        build = request.config.rootpath / "build"
        build.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=build) as directory:
            yield Path(directory)
    else:
        yield tmp_path


@pytest.fixture
def ipv6(other_programs):
    """Requires the address ::1, which most containers lack."""
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        requirements.require(False, "IPv6", "give the loopback interface the address ::1")


def pytest_itemcollected(item):
    """Adds `programs` where a fixture or a parameter implies it, and `nightly` outside the core."""
    parameters = item.callspec.params.values() if hasattr(item, "callspec") else ()
    names = {value for value in parameters if isinstance(value, str)}
    if "other_programs" in item.fixturenames or not names.isdisjoint(requirements.REAL_PROGRAMS):
        item.add_marker(pytest.mark.programs)
    if not core.is_in_core(item.nodeid, {marker.name for marker in item.iter_markers()}):
        item.add_marker(pytest.mark.nightly)


def pytest_runtest_protocol(item):
    """Lets `require` check the markers."""
    requirements.running_test = item


def pytest_collection_finish():
    """Excludes the loaded modules from garbage collection, which saves a tenth of the processor time."""
    gc.freeze()
