"""Package the probe agent, so that a pod imports its modules from memory, without installation."""

import marshal
import re
import zlib
from functools import cache
from importlib.util import MAGIC_NUMBER
from threading import Lock

from meshproof.paths import PACKAGE, TOP_LEVEL

AGENT, RELAY = "meshproof.probes.agent.multiplexer", "meshproof.probes.agent.relay"
"""The entry points: modules with a function `run_from_stdin`."""

BOOT = """import os,sys,marshal,zlib,importlib.util as util
def read():
 size=data=b''
 while size[-1:]!=b'\\n':size+=os.read(0,1) or sys.exit(1)
 while len(data)<int(size):data+=os.read(0,int(size)-len(data)) or sys.exit(1)
 return data
magic,code,source=read(),read(),read()
entry,modules=marshal.loads(zlib.decompress(code if magic==util.MAGIC_NUMBER else source))
class Importer:
 def find_spec(name,*_):return util.spec_from_loader(name,Importer,is_package=True) if name in modules else None
 def create_module(_):pass
 def exec_module(module):
  body=modules[module.__name__]
  exec(compile(body,module.__name__,'exec') if type(body) is str else body,vars(module))
sys.meta_path.insert(0,Importer)
__import__(entry);sys.modules[entry].run_from_stdin()
"""
"""Runs an `agent_program` from stdin: its bytecode if the pod's Python matches the runner's, otherwise its source.

It reads unbuffered, because requests follow the program.
"""

COMMAND = ["python3", "-I", "-S", "-c", BOOT]

_TYPE_IMPORT = re.compile(r"^from (typing|meshproof\.probes\.messages) import (\([^)]*\)|.*)", re.MULTILINE)

_MARSHAL_VERSION = 4
"""The marshal format that every supported Python can read."""

_COMPILE_LOCK = Lock()
"""Makes concurrent callers compile the program once, and get the same bytes."""


def agent_modules(entry: str = AGENT) -> dict[str, str]:
    """Return, by module name, the source of `entry` and of all modules that it imports with `from meshproof...`.

    Parent packages get an empty source. Imports from `typing` and `messages` are blanked: they are slow to import, and
    annotations are never evaluated.
    """
    modules, pending = dict[str, str](), [entry]
    while pending:
        if (name := pending.pop()) not in modules:
            parts = name.split(".")
            folder = PACKAGE if (PACKAGE / parts[1]).is_dir() else TOP_LEVEL
            text = folder.joinpath(*parts[1:]).with_suffix(".py").read_text("utf-8")
            modules |= {".".join(parts[:length]): "" for length in range(1, len(parts))}
            modules[name] = _TYPE_IMPORT.sub(lambda match: "\n" * match[0].count("\n"), text)
            pending += re.findall(r"(?m)^ *from (meshproof\S+) import", modules[name])
    return modules


def agent_program(entry: str = AGENT) -> bytes:
    """Return the bytes that make `BOOT` run the module `entry` in a pod: its compressed bytecode and source.

    They are the magic number, the bytecode and the source, in that order, each prefixed with its length.
    """
    with _COMPILE_LOCK:
        return _compile_program(entry)


@cache
def _compile_program(entry: str) -> bytes:
    source = agent_modules(entry)
    # Without docstrings, there is less to send and to load.
    code = {name: compile(text, name, "exec", dont_inherit=True, optimize=2) for name, text in source.items()}
    forms = marshal.dumps((entry, code)), marshal.dumps((entry, source), _MARSHAL_VERSION)
    return b"".join(map(framed, (MAGIC_NUMBER, *map(zlib.compress, forms))))


def framed(data: bytes) -> bytes:
    """Prefix data with its length, because exec v4 cannot signal EOF."""
    return b"%d\n" % len(data) + data
