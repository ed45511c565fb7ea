"""scripts/check-new rejects faults in new shell, TypeScript and Python source."""

import subprocess

import pytest

from harness.settings import ROOT


@pytest.mark.parametrize(
    ("name", "faulty", "clean", "finding"),
    [
        ("tool", "#!/bin/bash\nrm $1\n", '#!/bin/bash\nrm "$1"\n', "SC2086"),
        ("screen.tsx", "export const a: any = 1;\n", "export const a: number = 1;\n", "no-explicit-any"),
        ("tool.py", "def f(a):\n    return a\n", "def f(a: int) -> int:\n    return a\n", "no-untyped-def"),
    ],
    ids=["shell", "typescript", "python"],
)
def test_new_file_is_checked(tmp_path, name, faulty, clean, finding):
    def check(text):
        (tmp_path / name).write_text(text)
        return subprocess.run([ROOT / "scripts/check-new", tmp_path / name], capture_output=True, text=True)

    rejected, accepted = check(faulty), check(clean)
    assert rejected.returncode == 1 and finding in rejected.stdout, rejected.stdout + rejected.stderr
    assert accepted.returncode == 0, accepted.stdout + accepted.stderr
