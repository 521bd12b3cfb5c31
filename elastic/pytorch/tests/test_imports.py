"""The imports of the package run one way: core ◀── integrations, without a cycle.

The tests read syntax trees, and need no torch. Every reference to a module counts: an import under TYPE_CHECKING or in a
function, and a name that is passed to importlib or looked up in sys.modules.
"""

import ast
import importlib.util
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parent.parent / "ringrun"
ALLOWED = {
    "core": {"core", "version"},
    "integrations": {"integrations", "core", "version"},
}
SOURCE_READERS = {"ast", "tokenize", "getsource", "getsourcelines", "findsource", "getline", "getlines"}


def read_imports(folder):
    """Returns, for each module of the package in this folder, the other modules of it that it refers to."""
    files = {}
    for file in sorted(folder.rglob("*.py")):
        parts = file.relative_to(folder.parent).with_suffix("").parts
        files[".".join(part for part in parts if part != "__init__")] = file

    imports = {}
    for module, file in files.items():
        package = ".".join(file.parent.relative_to(folder.parent).parts)
        imports[module] = set()
        for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
            imports[module].update(references(node, package, files))
        imports[module].discard(module)
    return imports


def references(node, package, modules):
    """Returns those of the modules that a node names."""

    def absolute(name):
        # Under the launcher the package is also called _ringrun.
        return importlib.util.resolve_name(name, package).lstrip("_")

    names = []
    if isinstance(node, ast.Import):
        names = [absolute(alias.name) for alias in node.names]
    elif isinstance(node, ast.ImportFrom):
        base = absolute("." * node.level + (node.module or ""))
        names = [f"{base}.{alias.name}" if f"{base}.{alias.name}" in modules else base for alias in node.names]
    else:
        name = looked_up_name(node)
        start = known_start(name, package)
        if start and isinstance(name, ast.Constant):
            names = [absolute(start)]
        elif start:
            names = [module for module in modules if module.startswith(absolute(start))]
    return [name for name in names if name in modules]


def looked_up_name(node):
    """Returns the expression with which a node imports a module or finds it in sys.modules, or None."""
    if isinstance(node, ast.Call) and node.args:
        if ast.unparse(node.func).endswith(("import_module", "__import__", "sys.modules.get", "when_imported")):
            return node.args[0]
    if isinstance(node, ast.Subscript) and ast.unparse(node.value).endswith("sys.modules"):
        return node.slice
    if isinstance(node, ast.Compare) and ast.unparse(node.comparators[0]).endswith("sys.modules"):
        return node.left
    return None


def known_start(name, package):
    """Returns the text with which a computed name begins. Such a name may be that of any module that begins so."""
    if isinstance(name, ast.Constant):
        return name.value
    if isinstance(name, ast.BinOp):
        return known_start(name.left, package)
    if isinstance(name, ast.JoinedStr):
        text = ast.unparse(name)[2:-1].replace("{__package__}", package).replace("{PACKAGE}", "ringrun")
        return text.partition("{")[0]
    return ""


def forbidden_imports(imports):
    def part(module):
        return (module + ".").split(".")[1]

    forbidden = []
    for module, targets in imports.items():
        if part(module) in ALLOWED:
            forbidden += [f"{module} -> {each}" for each in sorted(targets) if part(each) not in ALLOWED[part(module)]]
    return forbidden


def cycles(imports):
    found = []
    finished = set()

    def visit(module, path):
        if module in path:
            found.append(" -> ".join([*path[path.index(module) :], module]))
        elif module not in finished:
            for target in sorted(imports[module]):
                visit(target, [*path, module])
            finished.add(module)

    for module in imports:
        visit(module, [])
    return found


@pytest.fixture(scope="module")
def imports():
    return read_imports(PACKAGE)


def test_imports_run_toward_the_core(imports):
    assert {file.parent.name for file in PACKAGE.glob("*/__init__.py")} == set(ALLOWED)
    assert forbidden_imports(imports) == []


def test_the_rest_of_the_core_does_not_build_on_replica(imports):
    folders = tuple(f"ringrun.core.{name}" for name in ("replica", "sites", "privacy"))
    users = [module for module, targets in imports.items() if any(each.startswith(folders) for each in targets)]
    below = [module for module in users if module.startswith("ringrun.core")]
    assert below and [module for module in below if not module.startswith((*folders, "ringrun.core.joined"))] == []


def readings_of_source(text):
    """Returns the names in some code by which it could read or parse the source of a script."""
    names = set()
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom) and not node.level:
            names.update([node.module, *(alias.name for alias in node.names)])
        elif isinstance(node, ast.Attribute):
            names.add(node.attr)
    return names & SOURCE_READERS


def test_the_package_reads_no_source():
    files = [*PACKAGE.rglob("*.py"), *PACKAGE.with_name("startup").glob("*.py")]
    found = {file.name: names for file in files if (names := readings_of_source(file.read_text(encoding="utf-8")))}
    assert found == {}


@pytest.mark.parametrize(
    "text", ["import ast", "from tokenize import open", "inspect.getsource(f)", "from linecache import getlines"]
)
def test_every_form_of_reading_counts(text):
    assert readings_of_source(text)


def test_there_is_no_cycle(imports):
    assert cycles(imports) == []


@pytest.mark.parametrize(
    "text",
    [
        "import ringrun.integrations.high",
        "from ..integrations import high",
        "if TYPE_CHECKING:\n    from ..integrations.high import Loop",
        "def later():\n    from ringrun.integrations.high import Loop",
        "importlib.import_module('..integrations.high', __package__)",
        "importlib.import_module('..integrations' + name, __package__)",
        "importlib.import_module(f'{PACKAGE}.integrations.{name}')",
        "sys.modules['_ringrun.integrations.high']",
        "sys.modules.get('ringrun.integrations.high')",
        "'ringrun.integrations.high' in sys.modules",
    ],
)
def test_every_form_of_import_counts(tmp_path, text):
    for name, source in {"core/low.py": text, "integrations/high.py": "from ..core import low"}.items():
        file = tmp_path / "ringrun" / name
        file.parent.mkdir(parents=True)
        file.write_text(source)

    imports = read_imports(tmp_path / "ringrun")
    assert forbidden_imports(imports) == ["ringrun.core.low -> ringrun.integrations.high"]
    assert cycles(imports) == ["ringrun.core.low -> ringrun.integrations.high -> ringrun.core.low"]
