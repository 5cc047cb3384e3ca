"""Runs the pip that comes with Python, in an environment that has none.

    run_pip.py FOLDER ARG...

It unpacks pip into FOLDER once. To install pip into each environment, or to compile it from its archive at each start,
takes longer than most tests.
"""

import ensurepip
import os
import runpy
import sys
import sysconfig
import zipfile
from pathlib import Path


def unpack_pip(folder: Path) -> Path:
    places = [Path(ensurepip.__path__[0], "_bundled"), sysconfig.get_config_var("WHEEL_PKG_DIR")]
    wheel = next(wheel for place in places if place for wheel in Path(place).glob("pip-*.whl"))
    unpacked = folder / wheel.stem
    if unpacked.is_dir():
        return unpacked
    part = folder / f"{wheel.stem}.{os.getpid()}"
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(part)
    try:
        return part.rename(unpacked)
    except OSError:
        # Another test has unpacked it meanwhile.
        return part


sys.path.insert(0, str(unpack_pip(Path(sys.argv.pop(1)))))
runpy.run_module("pip", run_name="__main__")
