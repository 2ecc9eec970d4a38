"""Rows for the principal of a certificate's subject, and for ssl.principal.mapping.rules."""

from brokers import Row
from files import VERSION_1, Form, client_ca, issue, mutual_tls
from probes import tls

SUBJECTS = [
    "/C=DE/ST=Berlin/L=Berlin/O=Shop/OU=a/OU=b/CN=alice",
    "/DC=test/DC=example/UID=alice/street=Main 1",
    "/CN=alice/emailAddress=alice@example.test",
    "/serialNumber=7/title=Dr/GN=Alice/SN=Smith/postalCode=10115",
    "/O=Shop/CN=alice+OU=a+UID=7",
    "/CN=alice,OU=admins",
    r'/CN=a\+b"c\\d<e>f;g',
    "/CN=#a#b",
    "/CN=  two  spaces  ",
    "/CN=line\nend",
    "/CN=Jürgen",
    "/CN=東京",
    "/CN=*.example.test",
    "/O=Shop",
]

MAPPED = ["/CN=alice", "/O=Shop/OU=Sales/CN=Bob-1.x", "/CN=admin", "/CN=Jürgen", "/CN=a.b", r"/CN=a\/b, c"]
# DEFAULT follows each of these.
RULES = [
    r"RULE:^CN=(.*?),OU=(.*?),.*$/$1@$2/L, RULE:^CN=(.*)$/$1/U",
    r"RULE:^CN=([\w-.]+).*$/$1/",
    r"RULE:^CN=(\p{Alnum}+)$/$1/",
    r"RULE:^CN=(\p{Lu}\p{L}+).*$/$1/",
    r"RULE:^CN=(\p{javaLowerCase}+)$/$1/",
    r"RULE:^CN=([[:alpha:]]+).*$/$1/",
    r"RULE:^CN=([a-z&&[^d]]+)$/$1/",
    r"RULE:(?U)^CN=(\w+)$/$1/",
    r"RULE:(?i)^cn=(ALICE|J\u00dcRGEN)$/$1/",
    r"RULE:(?iu)^cn=(ALICE|J\u00dcRGEN)$/$1/",
    r"RULE:(?x) \A CN = (\x61 \0154 \S+) \h* \Z/$1/",
    r"RULE:^CN=\Qa.b\E$/quoted/,RULE:^CN=\Qa.min\E$/wrong/",
    r"RULE:^CN=(?!admin)([^,]+).*$/$1/",
    r"RULE:^.*(?<=OU=)([^,]+).*$/$1/",
    r"RULE:^CN=(\w++)e$/wrong/,RULE:^CN=(?>\w+)n$/wrong/,RULE:^CN=(\w++)$/$1/",
    r"RULE:^.*OU=(.).*O=\1.*$/same/",
    r"RULE:^CN=(?<name>[^,]+).*$/${name}/",
    r"RULE:^CN=(\w+)$/${missing}/",
    r"RULE:^CN=(\w+)$/$1_x$10$0/",
    r"RULE:^CN=(\w+)$/$2/",
    r"RULE:^CN=(\w+)$/\$1\\/",
    r"RULE:^CN=(\w+)$/$1$/",
    r"RULE:^CN=([^,]+)(,OU=\w+)?.*$/$1$2/",
    r"RULE:^CN=a\/(.*)$/x\/$1/",
    r"RULE:(.*)/x$1/",
    r"RULE:CN=(.*?)/$1-/",
    r"RULE:CN=a|CN=alice/x/",
    r"RULE:^CN=alice$//",
    r"RULE:^CN=(.*$/$1/",
    r"RULE:^CN=(?P<name>.*)$/$1/",
    r"RULE:^CN=(.*)$/$1",
    r"RULE:^CN=(.*)$/$1/X",
]


def clients(subjects, **fields):
    return {subject: tls(issue(Form(subject=subject, **fields), client_ca())) for subject in subjects}


def rows():
    settings, key = mutual_tls(client_ca()), "ssl.principal.mapping.rules"
    yield Row("subjects", settings, clients(SUBJECTS))
    yield Row("subjects of version 1", settings, clients(SUBJECTS, extensions=VERSION_1))
    yield Row("subjects in old string types", settings, clients(SUBJECTS, string_mask="default"))
    yield Row("empty subject", settings, clients(["/"], extensions="subjectAltName=critical,DNS:alice.test"))
    for rule in RULES:
        yield Row(rule, settings | {key: f"{rule},DEFAULT"}, clients(MAPPED))
    yield Row("no default", settings | {key: "RULE:^CN=(alice)$/$1/"}, clients(MAPPED))
    yield Row("several lines", settings | {key: "RULE:^CN=(alice)$/$1/,\n  DEFAULT\n"}, clients(MAPPED))
    yield Row("rules of one listener", settings | {f"listener.name.client.{key}": "RULE:^CN=(.*)$/$1/"}, clients(MAPPED))
