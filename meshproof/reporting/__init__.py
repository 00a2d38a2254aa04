"""The results of a run: gate decision, compliance reports, Allure results and figures."""
