"""The file that ringrun module prints has all that ringrun.join imports."""

import subprocess
import sys

from harness import launcher


def test_a_script_joins_with_the_bundle(tmp_path):
    (tmp_path / "ringrun.py").write_bytes(subprocess.check_output([launcher(), "module"]))
    script = "import ringrun, ringrun.auto.private, torch; ringrun.join(torch.nn.Linear(1, 1)); print(ringrun.__file__)"
    output = subprocess.check_output([sys.executable, "-c", script], cwd=tmp_path, text=True)
    assert output.strip() == str(tmp_path / "ringrun.py")
