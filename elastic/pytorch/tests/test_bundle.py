"""The file that ringrun module prints has all that a Replica imports."""

import subprocess
import sys

from harness import launcher
from usual import write


def test_a_script_trains_with_the_bundle(tmp_path):
    (tmp_path / "ringrun.py").write_bytes(subprocess.check_output([launcher(), "module"]))
    script = write(after="print(ringrun.__file__)")
    output = subprocess.check_output([sys.executable, "-c", script], cwd=tmp_path, text=True)
    assert output.strip() == str(tmp_path / "ringrun.py")
