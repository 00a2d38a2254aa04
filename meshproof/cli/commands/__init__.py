"""One module for each subcommand; `meshproof.cli.main.COMMANDS` lists them."""
