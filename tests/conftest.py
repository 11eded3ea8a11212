"""The environment and the order of all tests."""

import contextlib
import gc
import importlib
import os
import signal
from pathlib import Path

from hypothesis import settings

# The README sets these in the user's terminal. Tests must not talk to that cluster.
for _name in [name for name in os.environ if name.startswith("ETCD") or name == "MINIRAFT_CLUSTER"]:
    del os.environ[_name]

# The real etcd and its tools are written in Go: on one processor and with hardly any garbage collection, a
# server needs a fifth less processor time, and a command half.
os.environ |= {"GOMAXPROCS": "1", "GOGC": "off", "GOMEMLIMIT": "200MiB"}

# Parsing the system's bundle of certificate authorities takes 0.1 s, in each process that imports aiohttp.
# Tests create their own authorities.
os.environ["SSL_CERT_FILE"] = os.devnull

# With the default of 700, a twentieth of the time goes to garbage collection.
gc.set_threshold(50_000)

# A shell starts background jobs with SIGINT ignored, and child processes would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

# How long an example takes says more about the machine than about the code.
settings.register_profile("miniraft", deadline=None)
settings.load_profile("miniraft")

# These take longest, and mostly wait. If they started last, the processors would be idle at the end.
_RUN_FIRST = (
    "test_compose.py",
    "test_commands.py",
    "test_promises.py",
    "test_cluster_for_real.py",
    "test_web_page.py",
    "test_playground_page.py",
    "test_patroni.py",
    "test_connection.py",
    "test_documentation.py",
    "test_simulation.py",
    "test_difference.py",
    "test_membership_processes.py",
    "test_auto_tls_processes.py",
)


def pytest_sessionstart(session):
    """Imports the test modules, each worker starting at a different one.

    In a fresh clone, pytest takes ten seconds to compile them. This way the workers share that work, instead
    of each doing all of it.
    """
    worker = getattr(session.config, "workerinput", None)
    if worker is None:
        return
    folders = [Path(argument.partition("::")[0]).absolute() for argument in session.config.args]
    files = sorted(file for folder in folders for file in folder.rglob("test_*.py"))
    begin = len(files) * int(worker["workerid"].removeprefix("gw")) // worker["workercount"]
    for file in files[begin:] + files[:begin]:
        with contextlib.suppress(Exception):  # pytest reports it when it collects the file
            importlib.import_module(".".join(file.relative_to(session.config.rootpath).with_suffix("").parts))


def pytest_collection_finish():
    """Excludes the loaded modules from garbage collection, which saves a tenth of the processor time."""
    gc.freeze()


def pytest_collection_modifyitems(items):
    """Sorts the tests so that no processor is idle at the end."""
    order = {name: place for place, name in enumerate(_RUN_FIRST)}
    items.sort(key=lambda item: order.get(item.path.name, len(order)))
