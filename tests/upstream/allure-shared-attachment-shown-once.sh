#!/bin/bash
# Allure 3.18.0 shows an attachment file that several results refer to in only one of them.
#
# The other tests have no attachment, although the file exists. `allure generate` exits with 0.
#
# Seen: attachments per test: 0 0 1
set -euo pipefail
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
npm install --silent --prefix . --ignore-scripts --no-audit --prefer-offline allure@3.18.0

mkdir results
echo timeline >results/shared-attachment.txt
for name in a b c; do
    cat >"results/$name-result.json" <<END
{"uuid": "$name", "name": "$name", "fullName": "$name", "status": "passed",
 "attachments": [{"name": "timeline", "source": "shared-attachment.txt", "type": "text/plain"}]}
END
done
node_modules/.bin/allure generate results --output report

seen=$(for file in report/data/test-results/*.json; do node -p "require('./$file').attachments.length"; done | sort | xargs)
echo "attachments per test: $seen"
[[ $seen == '0 0 1' ]]
