"""One module for each subcommand; `meshproof.cli.COMMANDS` lists them."""
