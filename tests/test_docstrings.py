"""Every public method has a docstring, either its own or that of the method that it overrides."""

import importlib
import inspect
import pkgutil

import pytest

import etcdctl_py
import miniraft

ONLY_IN_A_BROWSER = {"miniraft.learn.playground.worker"}


def public_methods(module):
    for name, kind in vars(module).items():
        if inspect.isclass(kind) and kind.__module__ == module.__name__ and not name.startswith("_"):
            for method, found in vars(kind).items():
                if not method.startswith("_") and (inspect.isfunction(found) or isinstance(found, property)):
                    yield kind, method


@pytest.mark.parametrize("package", [miniraft, etcdctl_py])
def test_public_methods_have_docstrings(package):
    found = pkgutil.walk_packages(package.__path__, package.__name__ + ".")
    names = {module.name for module in found if not module.name.endswith(("_pb2", "__main__"))}
    missing = [
        f"{kind.__module__}.{kind.__name__}.{method}"
        for name in sorted(names - ONLY_IN_A_BROWSER)
        for kind, method in public_methods(importlib.import_module(name))
        if not any(inspect.getdoc(vars(base).get(method)) for base in kind.__mro__ if method in vars(base))
    ]
    assert not missing
