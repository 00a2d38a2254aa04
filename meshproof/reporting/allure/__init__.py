"""The Allure report: results that every run writes, and the page that `meshproof report` builds from them."""
