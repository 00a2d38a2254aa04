"""The waiver with which a lab of two regions passes the gate."""

from dataclasses import replace
from datetime import date

from meshproof.model.plan import Waiver
from meshproof.provision.environment.file import load_environment

WAIVER = Waiver("DB-FORM-014", "*", "Two regions cannot survive the loss of one.", "meshproof", date(2099, 12, 31))


def waive_region_survival(lab, folder):
    """Write the lab's environment file with `WAIVER` to the folder, and return its path."""
    environment = load_environment(lab.folder.environment)
    (file := folder / "waived.yaml").write_text(replace(environment, waivers=(*environment.waivers, WAIVER)).to_yaml())
    return file
