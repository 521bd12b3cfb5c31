import pytest
from harness import Script
from usual import write


def pytest_addoption(parser):
    parser.addoption("--long", action="store_true", help="also run the tests that are marked long")


def pytest_configure(config):
    config.addinivalue_line("markers", "long: runs only with --long")


def pytest_collection_modifyitems(config, items):
    if not config.getoption("--long"):
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("long")])
        items[:] = [item for item in items if not item.get_closest_marker("long")]


@pytest.fixture
def script(tmp_path):
    """Returns a function that writes a Script."""
    return lambda text: Script(tmp_path, text)


@pytest.fixture
def usual(tmp_path):
    """Returns a function that writes the Script of usual.py, with some changes."""
    return lambda **changes: Script(tmp_path, write(**changes))
