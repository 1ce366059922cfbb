"""Builds one release of the stand-in: build.py OUTPUT REAL_SERVER SHIELD VERSION [FAULT...]"""

import json
import subprocess
import sys
import sysconfig
from pathlib import Path

output, backend, shield, version, *faults = sys.argv[1:]
source = Path(__file__).resolve().parent
# The output's name gives each build its own digest.
release = {"backend": backend, "shield": shield, "version": version, "faults": faults, "build": output}
prefix = [sys.executable, "-BS", str(source / "main.py"), json.dumps(release)]
library = Path(*sysconfig.get_config_vars("LIBDIR", "INSTSONAME"))
if ".so" not in library.suffixes or not library.exists():
    sys.exit(f"the stand-in needs a Python with a shared library, and {sys.executable} has none")
flags = ["-DPREFIX=" + ",".join(map(json.dumps, prefix)), f"-Wl,-rpath,{library.parent}"]
subprocess.run(["cc", *flags, "-o", output, source / "launcher.c", library], check=True)
