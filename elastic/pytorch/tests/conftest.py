import gc
import os

import preloaded
import pytest
from harness import Script
from preloaded import ready_modules
from usual import write

# uv installs no bytecode. With this variable, every script would then compile all of torch again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)


def pytest_addoption(parser):
    parser.addoption("--long", action="store_true", help="also run the tests that are marked long")


def pytest_configure(config):
    config.addinivalue_line("markers", "long: belongs to the full tier, which --long or TEST_TIER selects")
    config.addinivalue_line("markers", "cold: its scripts start in a new interpreter; see the package preloaded")
    config.addinivalue_line("markers", "fresh: its scripts run the package's modules; see preloaded/ready_modules.py")
    config.addinivalue_line("markers", "versions: is in the short set, which other versions of torch and Python run")


def pytest_collection_modifyitems(config, items):
    # The longest tests begin first, so that none of them is left to run alone at the end.
    items.sort(key=lambda item: item.path.name != "test_survival.py")

    if config.getoption("--long") or os.environ.get("TEST_TIER") in ("full", "soak"):
        return
    for item in items:
        if item.get_closest_marker("long"):
            item.add_marker(pytest.mark.skip(reason="belongs to the full tier"), append=False)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup() -> None:
    """Hides the objects of libraries and of earlier tests from the collector.

    Each full collection would visit them all, and so would each search of the package for a script's objects.
    """
    gc.collect()
    gc.freeze()


def pytest_unconfigure() -> None:
    gc.unfreeze()  # Triton would report its frozen objects as leaks


@pytest.fixture(autouse=True)
def choose_python(request, monkeypatch):
    monkeypatch.setattr(preloaded, "is_wanted", request.node.get_closest_marker("cold") is None)
    if request.node.get_closest_marker("fresh"):
        monkeypatch.setenv(ready_modules.FRESH, "1")


@pytest.fixture
def script(tmp_path):
    """Returns a function that writes a Script."""
    return lambda text: Script(tmp_path, text)


@pytest.fixture
def usual(tmp_path):
    """Returns a function that writes the Script of usual.py, with some changes."""
    return lambda **changes: Script(tmp_path, write(**changes))
