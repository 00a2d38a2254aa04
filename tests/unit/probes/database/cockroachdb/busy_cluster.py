"""Print, as JSON, what it costs to observe a large and a busy CockroachDB, for `make bench`."""

import json
import random
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import closing
from datetime import timedelta
from pathlib import Path
from unittest.mock import Mock, patch

from meshproof.model.facts import COCKROACHDB, Database
from meshproof.polling import poll
from meshproof.probes.database.cockroachdb import adapter, console, rebalancing
from meshproof.storage.serialization import to_json
from tests.topologies import aws_calico
from tests.unit.probes.database.cockroachdb import conftest
from tests.unit.probes.database.cockroachdb.cluster_double import REGIONS, RELEASES, ClusterDouble

RANGES, TABLES = 100_000, 100
LISTINGS = 3
"""Range 0 has a learner until the last of these."""


def range_rows():
    """Yield ranges with five random voters: two each in the primary region and another, and one in the third."""
    chance = random.Random(0)
    for number in range(RANGES):
        second = chance.choice((1, 2))
        voters = chance.sample((1, 2, 3), 2) + chance.sample((4, 5, 6), second) + chance.sample((7, 8, 9), 3 - second)
        yield {
            "range_id": number,
            "start_key": f"/Table/{100 + number % TABLES}/1/{number}",
            "database_name": "shop",
            "schema_name": "public",
            "table_name": f"t{number % TABLES}",
            "replicas": sorted(voters),
            "replica_localities": [f"region={REGIONS[(store - 1) // 3]}" for store in sorted(voters)],
            "voting_replicas": voters,
            "learner_replicas": [] if number else [10],
        }


def measure_ranges():
    """The rows are built beforehand, so the time excludes the server and the driver."""
    rows = list(range_rows())
    groups = defaultdict(list)
    for row in rows:
        groups[row["table_name"], *row["replicas"], *row["learner_replicas"]].append(row["range_id"])
    grouped = [rows[ids[0]] | {"range_ids": ids} for ids in groups.values()]
    sizes = []

    def query(statement):
        if "RANGES" not in statement:
            return [{"node_id": number, "store_id": number} for number in range(1, 10)]
        result = grouped if "GROUP BY" in statement else rows
        if "FROM TABLE" in statement:
            result = [row for row in result if f'"{row["table_name"]}"' in statement]
        sizes.append(len(result))
        if len(sizes) == LISTINGS:
            rows[0]["learner_replicas"].clear()
        return result

    start = time.process_time()
    with patch.multiple(rebalancing, POLL_INTERVAL=timedelta(0), REBALANCE_TIMEOUT=timedelta(hours=1)):
        placement, _ = adapter._stable_placement(query, query, [])
    size = len(to_json(Database(COCKROACHDB, placement=placement)))
    assert (len(sizes), sum(getattr(unit, "count", 1) for unit in placement)) == (LISTINGS, RANGES)
    return {"ranges_cpu_s": time.process_time() - start, "ranges_rows": sum(sizes), "ranges_facts_mb": size / 1e6}


def measure_polling(folder):
    """Wait for an under-replicated cluster as the outage runner does."""
    plan = aws_calico("demo", engine=COCKROACHDB).plan
    certificates = conftest.certificates.__wrapped__(Mock(mktemp=lambda _: folder), plan)
    cluster = ClusterDouble(RELEASES[-1], folder / "rows.sqlite")
    cluster.nodes[0].underreplicated = 1
    cluster.admit = Mock(wraps=cluster.admit)
    cluster.page = Mock(wraps=cluster.page)
    with (
        conftest.served(cluster, certificates) as ports,
        closing(conftest.adapter(plan, ports, certificates)) as client,
    ):
        poll(client.unhealthy_reason, until=lambda reason: not reason, within=timedelta(seconds=15))
    scrapes = sum(console.METRICS in call.args for call in cluster.page.mock_calls)
    return {
        "polling_logins": len(cluster.admit.mock_calls),
        "polling_scrapes": scrapes,
        "polling_health_requests": len(cluster.page.mock_calls) - scrapes,
    }


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        sys.stdout.write(json.dumps(measure_polling(Path(scratch)) | measure_ranges()))
