"""Generate the pictures in docs/images from replays of recordings, without a lab (`make pictures`).

It needs Chromium, and installs Allure in the cache as `meshproof report` does.
"""

import base64
import io
import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from rich.console import Console
from rich.text import Text

from meshproof.cli.commands.run import RECORDING as DEMO
from tests.browser import Browser, chromium
from tests.nodejs import path_with_node
from tests.paths import ROOT

IMAGES = ROOT / "docs/images"
PASSING_RUN = ROOT / "tests/recordings/aws-calico"

COLUMNS = 120
WIDTH = 1366

# Rich's own template loads a font from another host.
SVG = """\
<svg viewBox="0 0 {width} {height}" xmlns="http://www.w3.org/2000/svg">
<style>
.{unique_id}-matrix {{ font: {char_height}px Menlo, Consolas, 'DejaVu Sans Mono', monospace; }}
.{unique_id}-title {{ font: bold 18px sans-serif; }}
{styles}
</style>
<defs>{lines}</defs>
{chrome}
<g transform="translate({terminal_x}, {terminal_y})">{backgrounds}<g class="{unique_id}-matrix">{matrix}</g></g>
</svg>
"""

WAIT_FOR_ALLURE = """new Promise(resolve => {
    const check = () => document.body.innerText.includes("NET-ROUTE") ? resolve() : setTimeout(check, 100);
    check();
}).then(() => document.fonts.ready).then(() => Promise.all(document.getAnimations().map(effect => effect.finished)))"""


def meshproof(folder: Path, *arguments: str, exit_code: int = 0) -> str:
    """Run a command in `folder`, so that it prints relative paths. Return its output, with colours."""
    variables = {"COLUMNS": str(COLUMNS), "PY_COLORS": "1", "PYTHONPATH": str(ROOT), "PATH": path_with_node()}
    command = [sys.executable, "-m", "meshproof", *arguments]
    process = subprocess.run(command, cwd=folder, env=os.environ | variables, capture_output=True, text=True)
    if process.returncode != exit_code:
        sys.exit(f"meshproof {arguments[0]} exited with {process.returncode}:\n{process.stdout}{process.stderr}")
    return process.stdout


def replay(folder: Path, recording: Path, exit_code: int = 0) -> str:
    """Replay a recording as `meshproof demo` does, but from a copy: reports quote its path. Return the output."""
    shutil.copytree(recording, folder / recording.name)
    return meshproof(folder, "replay", recording.name, "-m", "not disruptive", exit_code=exit_code)


def draw_terminal(output: str, title: str) -> str:
    """Return an SVG of a run's last screen, which follows the first empty line."""
    _progress, _, screen = output.partition("\n\n")
    console = Console(file=io.StringIO(), record=True, width=COLUMNS)
    console.print(Text.from_ansi(screen.rstrip()))
    return console.export_svg(title=title, code_format=SVG, unique_id="t")


def screenshot(browser: Browser, height: float) -> bytes:
    """Return a PNG of the top of the page. `height` is in pixels."""
    clip = {"x": 0, "y": 0, "width": WIDTH, "height": height, "scale": 1}
    return base64.b64decode(browser.call("Page.captureScreenshot", clip=clip, captureBeyondViewport=True)["data"])


def draw_failed_run(browser: Browser, folder: Path) -> None:
    """Write demo.svg, and failed-run.png, which ends with the first trace."""
    output = replay(folder, DEMO, exit_code=1)
    (IMAGES / "demo.svg").write_text(draw_terminal(output, "meshproof demo"))
    browser.open(folder / "reports/latest/compliance.html", WIDTH)
    bottom = browser.evaluate("document.querySelector('#traces img').getBoundingClientRect().bottom")
    (IMAGES / "failed-run.png").write_bytes(screenshot(browser, bottom + 8))


def draw_allure(browser: Browser, folder: Path) -> None:
    """Write allure.png."""
    height = 1200  # all areas must fit, or Allure scrolls the result out of view
    replay(folder, PASSING_RUN)
    meshproof(folder, "report")
    browser.open(folder / "reports/latest/allure/index.html", WIDTH, height)
    browser.evaluate(WAIT_FOR_ALLURE)
    (IMAGES / "allure.png").write_bytes(screenshot(browser, height))


def main() -> None:
    """Replace all pictures."""
    with TemporaryDirectory(ignore_cleanup_errors=True) as scratch, chromium(Path(scratch, "profile")) as browser:
        draw_failed_run(browser, Path(scratch))
        draw_allure(browser, Path(scratch))


if __name__ == "__main__":
    main()
