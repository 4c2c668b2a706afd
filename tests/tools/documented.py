#!/usr/bin/env python3
"""Fails if a signature in the output of `cargo doc` names a type that has no page. Rustdoc leaves those unlinked."""

import html
import re
import sys
from pathlib import Path

# Methods, variants without their names, fields, and the declarations of functions, aliases and constants.
SIGNATURE = re.compile(
    r'<h4 class="code-header">(.*?)</h4>'
    r'|class="variant">.*?<h3 class="code-header">\w+(.*?)</h3>'
    r'|class="anchor field">.*?<code>(.*?)</code>'
    r'|item-decl"><code>pub (?:async )?(?:fn|type|const) \w+(.*?)</code>',
    re.DOTALL,
)


def unlinked(page: str) -> set[str]:
    """The page's own signatures that have a type without a link. A dependency's `Error` has none with --no-deps."""
    own = re.split(r'<h2 id="(?:deref-methods|trait-impl|synthetic-impl|aliased-type)', page)[0]
    signatures = ("".join(groups) for groups in SIGNATURE.findall(own))
    return {
        " ".join(html.unescape(re.sub(r"<.*?>", "", signature)).split())
        for signature in signatures
        if re.search(r"\b(?!Self\b|Item =|Error\b)[A-Z][a-z]", re.sub(r"<a .*?</a>|<.*?>", " ", signature))
    }


def main() -> None:
    pages = {path: path.read_text() for path in sorted(Path(sys.argv[1]).rglob("*.html"))}
    if not any(SIGNATURE.search(page) for page in pages.values()):
        sys.exit("no signatures found: run `cargo doc --no-deps`, and pass target/doc/quorumor")
    faults = [f"{path}: {signature}" for path, page in pages.items() for signature in sorted(unlinked(page))]
    if faults:
        sys.exit("\n".join([*faults, "Re-export these types in the crate root, or hide the items that use them."]))


if __name__ == "__main__":
    main()
