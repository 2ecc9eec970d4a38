"""Rows for JAAS in properties, files and environment variables, and for SCRAM nonces."""

from brokers import Row
from files import write
from probes import create_scram_user, plain, scram

PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule"
SCRAM = "org.apache.kafka.common.security.scram.ScramLoginModule"
KEY = "listener.name.client.plain.sasl.jaas.config"
VARIABLE = "KAFKA_" + KEY.upper().replace(".", "_")

# The text after the module's name, and the logins to try. Kafka parses a property and Java parses a file, by different rules.
ENTRIES = {
    "quotes": ("""required user_a="x y;" user_b='y';""", "a:x y;", "a:x", "b:y", "b:'y'", "A:x y;"),
    "double quotes": ('REQUIRED user_a = "x//y;" "user_b@c"="y" ;', "a:x//y;", "b@c:y", "a:y"),
    "bare words": ("required user_a=a-b_c.d$1;", "a:a-b_c.d$1", "a:a"),
    "bare asterisk": ("required user_a=a*b;", "a:a*b", "a:a"),
    "bare number": ("required user_a=123;", "a:123"),
    "escapes": (r'required user_a="x\"\\y" user_b="\101\t\q" user_c="\u0041";', 'a:x"\\y', "b:A\tq", "c:A", "c:u0041"),
    "non-ASCII": ('required user_ü="pä€";', "ü:pä€"),
    "comments": ('required /* user_b="x" */ // user_c="x"\n user_a="x";', "a:x", "b:x", "c:x"),
    "repeated option": ('optional user_a="x" user_a="y";', "a:x", "a:y"),
    "own login": ('required username="a" password="x" user_b="";', "a:x", "b:"),
    "system property": ('required user_a="${p}" user_b="x${/}${p}";', "a:secret", "a:${p}", "b:x/secret"),
    "undefined system property": ('required user_a="${q}";', "a:${q}", "a:"),
    "two modules": (f'required user_a="x"; {PLAIN} required user_a="y" user_b="y";', "a:x", "a:y", "b:y"),
    "no semicolon": ('required user_a="x"', "a:x"),
    "no control flag": ('user_a="x";', "a:x"),
}

# The value of the variable after the control flag.
VARIABLES = {
    "continued lines": ('\\\n  user_a="x" \\\n  user_b="y";\n', "a:x", "b:y"),
    "continued lines with CRLF": ('\\\r\n  user_a="x";\r\n', "a:x"),
    "backslashes": (r'user_a="x\\\\y" user_b="\u0041";', r"a:x\y", r"a:x\\y", "b:A", "b:u0041"),
    "escaped quotes": (r"user_a\=\"x\";", "a:x"),
}


def row(name, settings, logins, **fields):
    return Row(name, {"sasl.enabled.mechanisms": "PLAIN"} | settings, plain(*logins), "SASL_PLAINTEXT", **fields)


def section(name, password):
    return f'{name} {{\n  {PLAIN} required\n  user_a="{password}";\n}};\n'


def jaas_file(text):
    return {"KAFKA_OPTS": f"-Dp=secret -Djava.security.auth.login.config={write(text)}"}


def rows():
    for name, (entry, *logins) in ENTRIES.items():
        yield row(f"property: {name}", {KEY: f"{PLAIN} {entry}"}, logins, environment={"KAFKA_OPTS": "-Dp=secret"})
        yield row(f"file: {name}", {}, logins, environment=jaas_file(f"KafkaServer {{\n{PLAIN} {entry}\n}};\n"))
    server, logins = section("KafkaServer", "x"), ["a:x", "a:y"]
    texts = {
        "section of the listener": server + section("client.KafkaServer", "y"),
        "other sections": section("KafkaClient", "y") + server + section("other.KafkaServer", "y"),
        "quoted section": section('"KafkaServer"', "x"),
        "repeated section": server + section("KafkaServer", "y"),
        "users of another module": server.replace("{", f'{{ {SCRAM} required user_a="y";'),
        "CRLF and trailing spaces": server.replace("\n", " \r\n"),
    }
    for name, text in texts.items():
        yield row(f"file: {name}", {}, logins, environment=jaas_file(text))
    yield row("file: URL", {}, logins, environment={"KAFKA_OPTS": f"-Djava.security.auth.login.config=file:{write(server)}"})
    yield row("property and file", {KEY: f'{PLAIN} required user_a="y";'}, logins, environment=jaas_file(server))
    for name, (options, *logins) in VARIABLES.items():
        yield row(f"variable: {name}", {}, logins, environment={VARIABLE: f"{PLAIN} required {options}"})
    settings = {"sasl.enabled.mechanisms": "SCRAM-SHA-256", KEY.replace("plain", "scram-sha-256"): f"{SCRAM} required;"}
    probes = {
        "create the user": create_scram_user,
        "valid": scram("secret"),
        "wrong password": scram("mistyped"),
        "repeated nonce": scram("secret", "{client}{whole}"),
        "wrong password and repeated nonce": scram("mistyped", "{client}{whole}"),
        "only the client's nonce": scram("secret", "{client}"),
        "text after the nonce": scram("secret", "{whole}x"),
    }
    yield Row("SCRAM", settings, probes, "SASL_PLAINTEXT")
