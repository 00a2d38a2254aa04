"""`meshproof completion`: print a shell completion script."""

import click
from click.shell_completion import shell_complete


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, shell: str) -> int:
    """Print the completion script for a shell.

    For example, add this to ~/.bashrc: eval "$(meshproof completion bash)"
    """
    return shell_complete(context.find_root().command, {}, "meshproof", "_MESHPROOF_COMPLETE", f"{shell}_source")
