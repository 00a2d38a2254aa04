"""A refusal is recognized by its SQLSTATE, whatever its text."""

from meshproof.analysis.formation.refusals import deciding_code, explain_refusal


def test_only_the_code_decides():
    assert explain_refusal("no", "28P01") == "the login was rejected: check database.access: no (SQLSTATE 28P01)"
    assert explain_refusal("no (SQLSTATE 28P01)", "") == ""
    assert explain_refusal("no (SQLSTATE 28P01)", "57P03") == ""


def test_a_refusal_by_any_member_decides():
    assert deciding_code(["", "57P03", "53300"]) == "53300"
    assert deciding_code(["", "57P03", "08004"]) == "57P03"
    assert deciding_code([""]) == ""
