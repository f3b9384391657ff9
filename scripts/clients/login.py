"""The login of a suite over SASL_SSL. scripts/clients/secure puts it into the environment; without it all is plain.

    LOGIN_USER, LOGIN_PASSWORD   valid for PLAIN and both SCRAMs
    SSL_CERT_FILE                the certificate authority
    LOGIN_PROPERTIES             a file with all that for Java
    KCAT_CONFIG                  a file with all that for librdkafka
"""

import os

USER, PASSWORD = os.environ.get("LOGIN_USER"), os.environ.get("LOGIN_PASSWORD")
TLS, LIBRDKAFKA, PYTHON, TOOL = None, {}, {}, []
if USER:
    import ssl

    TLS = ssl.create_default_context(cafile=os.environ["SSL_CERT_FILE"])
    with open(os.environ["KCAT_CONFIG"]) as lines:
        LIBRDKAFKA = dict(line.strip().split("=", 1) for line in lines)
    PYTHON = dict(security_protocol="SASL_SSL", ssl_context=TLS, sasl_mechanism="SCRAM-SHA-256")
    PYTHON |= dict(sasl_plain_username=USER, sasl_plain_password=PASSWORD)
    TOOL = ["--command-config", os.environ["LOGIN_PROPERTIES"]]
