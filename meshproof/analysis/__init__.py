"""Pure logic that checks and observers share: parsers, policy semantics, history checking and diagnosis."""
