"""One headless Chromium with one tab, driven over its DevTools pipe."""

import base64
import json
import os
import select
import signal
import subprocess
import tempfile
import time

FLAGS = """--headless --no-sandbox --disable-gpu --disable-quic --no-first-run --disable-background-networking
--disable-component-update --disable-sync --disable-extensions --disable-dev-shm-usage --no-proxy-server
--hide-scrollbars --remote-debugging-pipe""".split()
WAIT_SECONDS_MAX = 90


class Browser:
    """`errors` collects exceptions of scripts, breaches of the content security policy, and alerts."""

    def __enter__(self):
        self.profile = tempfile.TemporaryDirectory(ignore_cleanup_errors=True)
        self.process = subprocess.Popen(
            ["sh", "-c", 'exec chromium "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "sh", *FLAGS,
             f"--user-data-dir={self.profile.name}", "about:blank"],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0, start_new_session=True)
        self.received, self.number, self.session, self.errors = b"", 0, {}, []
        tab = self.call("Target.createTarget", url="about:blank")
        self.session = self.call("Target.attachToTarget", flatten=True, **tab)
        for domain in "Page", "Runtime", "Log":
            self.call(f"{domain}.enable")
        return self

    def __exit__(self, *_):
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        self.profile.cleanup()

    def call(self, method, **params):
        self.number += 1
        self.process.stdin.write(json.dumps(dict(id=self.number, method=method, params=params, **self.session)).encode() + b"\0")
        while True:
            while b"\0" not in self.received:
                assert select.select([self.process.stdout], [], [], WAIT_SECONDS_MAX)[0], f"no answer to {method}: {self.errors}"
                part = self.process.stdout.read(1 << 20)
                assert part, "Chromium has ended; is it installed? Run scripts/clients/install chromium"
                self.received += part
            text, self.received = self.received.split(b"\0", 1)
            message = json.loads(text)
            if message.get("id") == self.number:
                if "error" in message:
                    raise RuntimeError(message)
                return message["result"]
            entry = message.get("params", {}).get("entry", {})
            if (message.get("method") in ("Runtime.exceptionThrown", "Page.javascriptDialogOpening")
                    or entry.get("level") == "error" and entry["source"] == "security"):
                self.errors.append(message)

    def value(self, expression):
        return self.call("Runtime.evaluate", expression=expression, returnByValue=True)["result"].get("value")

    def until(self, expression):
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while time.monotonic() < deadline:
            try:
                if self.value(f"document.readyState == 'complete' && !!({expression})") is True:
                    return
            except RuntimeError:  # The tab is between two pages.
                pass
            time.sleep(0.03)
        raise AssertionError(f"never true: {expression}\n{self.value('document.body.innerText')}")

    def shows(self, text):
        self.until(f"document.body.innerText.includes({json.dumps(text)})")

    def open(self, url):
        self.value("window.left = true")
        self.call("Page.navigate", url=url)
        self.until("!window.left")

    def press(self, *keys):
        for key in keys:
            text, code = {"Enter": ("\r", 13), "Escape": ("", 27)}.get(key, (key, 0))
            self.call("Input.dispatchKeyEvent", type="keyDown", key=key, text=text, windowsVirtualKeyCode=code)

    def screen(self, width, height, scheme="light"):
        self.call("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
        self.call("Emulation.setEmulatedMedia", features=[dict(name="prefers-color-scheme", value=scheme)])

    def shoot(self, path):
        with open(path, "wb") as file:
            file.write(base64.b64decode(self.call("Page.captureScreenshot")["data"]))
