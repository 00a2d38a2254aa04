"""Drive headless Chromium through the Chrome DevTools Protocol."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import websocket

from tests.programs import require_program

PROGRAMS = ("chromium-headless-shell", "chromium", "google-chrome")
FLAGS = (
    *("--headless", "--disable-gpu", "--disable-dev-shm-usage", "--no-first-run", "--disable-background-networking"),
    *("--host-resolver-rules=MAP * ~NOTFOUND", "--remote-debugging-port=0", "--hide-scrollbars"),
)


class Browser:
    """One tab, and its events since the last `open`."""

    def __init__(self, connection: websocket.WebSocket) -> None:
        self._connection = connection
        self._events: list[dict[str, Any]] = []
        self._session: dict[str, str] = {}
        target = self.call("Target.createTarget", url="about:blank")
        self._session = self.call("Target.attachToTarget", **target, flatten=True)
        for domain in ("Page", "Network", "Runtime", "Log"):
            self.call(f"{domain}.enable")
        self.call("Page.setLifecycleEventsEnabled", enabled=True)

    def call(self, method: str, **params: Any) -> dict[str, Any]:
        self._connection.send(json.dumps({"id": 1, "method": method, "params": params, **self._session}))
        while "id" not in (message := json.loads(self._connection.recv())):
            self._events.append(message)
        assert "error" not in message, message
        return message["result"]

    def open(self, path: Path, width: int = 1366, height: int = 768) -> None:
        """Load a file and wait for its load event."""
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        self._events.clear()
        loaded = "load", self.call("Page.navigate", url=path.as_uri())["loaderId"]
        while loaded not in ((event["name"], event["loaderId"]) for event in self._received("Page.lifecycleEvent")):
            self._events.append(json.loads(self._connection.recv()))

    def evaluate(self, expression: str) -> Any:
        response = self.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in response, response
        return response["result"].get("value")

    def texts(self, selector: str) -> list[str]:
        """Return the text of each visible element that matches."""
        elements = f"[...document.querySelectorAll({json.dumps(selector)})]"
        return self.evaluate(f"{elements}.filter(e => e.checkVisibility()).map(e => e.textContent.trim())")

    @property
    def requests(self) -> list[str]:
        """The requested URLs, except data: URLs."""
        urls = (event["request"]["url"] for event in self._received("Network.requestWillBeSent"))
        return [url for url in urls if not url.startswith("data:")]

    @property
    def errors(self) -> list[dict[str, Any]]:
        """Uncaught exceptions, and errors such as violations of the Content Security Policy."""
        logged = [event for event in self._received("Log.entryAdded") if event["entry"]["level"] == "error"]
        return self._received("Runtime.exceptionThrown") + logged

    def _received(self, method: str) -> list[dict[str, Any]]:
        return [event["params"] for event in self._events if event["method"] == method]


@contextmanager
def chromium(profile: Path) -> Iterator[Browser]:
    """Start a browser that can resolve no host."""
    program = require_program(*PROGRAMS)
    command = [program, *FLAGS, f"--user-data-dir={profile}", *(["--no-sandbox"] if os.geteuid() == 0 else [])]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, start_new_session=True) as process:
        try:
            output = ""
            while not (line := process.stderr.readline()).startswith("DevTools listening on"):
                assert line, f"{program} did not start:\n{output}"
                output += line
            options = {"timeout": 60, "suppress_origin": True, "skip_utf8_validation": True, "http_no_proxy": ["*"]}
            with closing(websocket.create_connection(line.split()[-1], **options)) as connection:
                yield Browser(connection)
        finally:
            os.killpg(process.pid, signal.SIGKILL)
