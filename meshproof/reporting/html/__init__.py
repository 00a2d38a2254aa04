"""compliance.html: a self-contained page, rendered from templates/html/."""
