"""Write small requirement catalogues for tests."""

import yaml

DEFAULTS = {
    "title": "It works.",
    "severity": "minor",
    "layer": "service",
    "method": {"observation": "Probes it.", "met": "It answers.", "violated": "It fails.", "inconclusive": "No probe."},
    "remedy": "Repair it.",
    "next_check": "Look at it.",
}


def write_catalogue(suites, areas, failure_modes=None):
    """Write `{folder: contents of requirements.yaml}`. Entries get DEFAULTS, except for fields that are None."""
    for folder, area in areas.items():
        entries = {
            identifier: {key: value for key, value in (DEFAULTS | entry).items() if value is not None}
            for identifier, entry in area["requirements"].items()
        }
        (suites / folder).mkdir(parents=True, exist_ok=True)
        (suites / folder / "requirements.yaml").write_text(yaml.safe_dump(area | {"requirements": entries}))
    (suites / "catalogue.yaml").write_text(yaml.safe_dump({"areas": list(areas), "failure_modes": failure_modes or {}}))
