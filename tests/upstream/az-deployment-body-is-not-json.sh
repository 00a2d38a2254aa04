#!/bin/sh
# azure-cli 2.91.0. Given a template file that is strict JSON, `az deployment group validate` (and `create`) sends a body
# that is declared as application/json and is not JSON: the key `template` has no quotes. Emulators, recorders and
# proxies that parse the body reject it. Azure is played by a few lines of Python on loopback; telemetry is off.
#
# Output seen: application/json | not JSON at: template:
set -eu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
python3 -m venv .
bin/pip install -q --no-compile --disable-pip-version-check azure-cli==2.91.0
openssl req -x509 -newkey ed25519 -nodes -keyout key -out crt -subj /CN=arm -addext subjectAltName=IP:127.0.0.1 2>/dev/null
echo '{"$schema": "https://schema.management.azure.com/schemas/2019-04-01/deploymentTemplate.json#",
"contentVersion": "1.0.0.0", "resources": []}' >template.json
seen=$(env -i AZURE_CONFIG_DIR="$work/config" AZURE_CORE_COLLECT_TELEMETRY=false AZURE_CORE_INSTANCE_DISCOVERY=false \
    REQUESTS_CA_BUNDLE=crt https_proxy=http://127.0.0.1:9 http_proxy=http://127.0.0.1:9 no_proxy=127.0.0.1 bin/python - <<'END'
import http.server, json, ssl, subprocess, threading

ID = "00000000-0000-0000-0000-000000000001"

class Azure(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        if "/validate" in self.path:
            try:
                json.loads(body)
            except ValueError as error:
                print(self.headers["Content-Type"], "| not JSON at:", body[error.pos:][:9])
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps({  # one answer serves discovery, login and validation
            "issuer": f"{url}/{ID}/v2.0", "authorization_endpoint": f"{url}/{ID}/a", "token_endpoint": f"{url}/{ID}/t",
            "access_token": "e30.e30.e30", "token_type": "Bearer", "expires_in": 3600,
            "value": [{"id": f"/subscriptions/{ID}", "subscriptionId": ID, "displayName": "s", "state": "Enabled"}],
            "properties": {"provisioningState": "Succeeded"},
        }).encode())
    do_POST = do_GET

server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Azure)
tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
tls.load_cert_chain("crt", "key")
server.socket, url = tls.wrap_socket(server.socket, server_side=True), f"https://127.0.0.1:{server.server_port}"
threading.Thread(target=server.serve_forever, daemon=True).start()
names = ("resource-manager", "active-directory", "active-directory-resource-id", "management")
for command in (
    "cloud register -n local --skip-endpoint-discovery " + " ".join(f"--endpoint-{name} {url}" for name in names),
    "cloud set -n local",
    f"login --service-principal -u user -p password --tenant {ID}",
    "deployment group validate -g group --template-file template.json",
):
    subprocess.run(["bin/az", *command.split(), "-o", "none", "--only-show-errors"], check=True)
END
)
echo "$seen"
[ "$seen" = "application/json | not JSON at: template:" ]
