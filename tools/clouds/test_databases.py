"""Logins to databases with the tokens of RDS and of Cloud SQL."""

import base64
import json
import subprocess

import databases
from aws import Key
from rig import Rig, snippet
from tokens import GOOGLE_ACCOUNT, decode
from web import serve

PAGE = "reference/connectors/credentials.md"
VERIFIED = {"postgres": "sslmode=verify-full&sslrootcert=authority.pem", "mysql": "ssl-mode=VERIFY_IDENTITY&ssl-ca=authority.pem"}
UNVERIFIED = {"postgres": "sslmode=require", "mysql": "ssl-mode=REQUIRED"}

# As botocore's generate_db_auth_token has made it.
OF_BOTOCORE = (
    "db.example.com:5432/?Action=connect&DBUser=highwater&X-Amz-Algorithm=AWS4-HMAC-SHA256"
    "&X-Amz-Credential=KEY%2F20270105%2Feu-west-1%2Frds-db%2Faws4_request&X-Amz-Date=20270105T081339Z&X-Amz-Expires=900"
    "&X-Amz-SignedHeaders=host&X-Amz-Security-Token=a%2Bb%2Fc%3D"
    "&X-Amz-Signature=5d5c639f757ea5c69e96a670ee8391fb6fb547991e00477aab018ecc99f376f2"
)


class Databases(Rig):
    def setUp(self):
        super().setUp()
        self.received = []
        self.ports = {"postgres": databases.postgres(self.tls(), self.received), "mysql": databases.mysql(self.tls(), self.received)}

    def sink(self, connector, parameters, login):
        url = f"{connector}://localhost:{self.ports[connector]}/shop?{parameters[connector]}"
        options = f"'connector' = '{connector}', 'url' = '{url}', 'table-name' = 't', {login}"
        return f"CREATE TABLE t (id BIGINT PRIMARY KEY) WITH ({options}); INSERT INTO t VALUES (1);"

    def test_the_check_of_tokens_agrees_with_botocore(self):
        self.aws.keys["KEY"] = Key("KEY", "secret", "a+b/c=", "ann", float("inf"))
        self.assertEqual(self.aws.verify_url(f"//{OF_BOTOCORE}", "rds-db").principal, "ann")

    def test_rds_gets_a_token_for_its_host_and_user(self):
        for connector, port in self.ports.items():
            text = self.sink(connector, VERIFIED, snippet(PAGE, "Databases"))
            [target] = self.check(text, AWS_REGION=self.aws.region)
            self.assertEqual(target["identity"], "user highwater, with a token of the machine's role")
            self.assertIn("rds-db:connect", target["failures"])
            token = self.received.pop()
            self.assertTrue(token.startswith(f"localhost:{port}/?Action=connect&DBUser=highwater&"), token)
            self.assertEqual(self.aws.verify_url(f"//{token}", "rds-db").principal, "machine")

    def test_cloud_sql_gets_an_access_token_for_logins(self):
        for connector in self.ports:
            login = "'username' = 'shop', 'authentication' = 'google-iam', 'google.credentials' = 'instance'"
            self.assertIn("cloudsql.instanceUser", self.run_sql(self.sink(connector, VERIFIED, login))[1])
            token = self.tokens.verify(self.received.pop())
            self.assertEqual((token.principal, token.scope.rpartition("/")[2]), (GOOGLE_ACCOUNT, "sqlservice.login"))

    def test_the_key_of_a_service_account_is_exchanged_for_a_token(self):
        def openssl(arguments, data=b""):
            return subprocess.run(["openssl", *arguments.split()], cwd=self.folder, input=data, capture_output=True, check=True).stdout

        def exchange(request):
            signed, _, signature = request.form()["assertion"].rpartition(".")
            # the signatures of RS256 are deterministic
            if base64.urlsafe_b64decode(signature + "===") != openssl("dgst -sha256 -sign account.key", signed.encode()):
                return 400, {"error": "invalid_grant"}
            claims = json.loads(decode(signed.partition(".")[2]))
            return self.tokens.issue(claims["iss"], claims["scope"])

        self.write("account.key", key := openssl("genpkey -algorithm RSA").decode())
        account = {"type": "service_account", "client_email": GOOGLE_ACCOUNT, "private_key": key, "token_uri": serve(exchange, self.tls())}
        text = self.sink("postgres", VERIFIED, "'username' = 'shop', 'authentication' = 'google-iam'")
        self.run_sql(text, GOOGLE_APPLICATION_CREDENTIALS=self.write("account.json", json.dumps(account)))
        self.assertEqual(self.tokens.verify(self.received.pop()).principal, GOOGLE_ACCOUNT)
        self.assertEqual(self.tokens.metadata_requests, [])

    def test_no_token_is_sent_to_a_server_that_is_not_verified(self):
        for connector in self.ports:
            said = self.run_sql(self.sink(connector, UNVERIFIED, snippet(PAGE, "Databases")), AWS_REGION=self.aws.region)[1]
            self.assertIn("only to a server whose certificate is verified", said)
        self.assertEqual(self.received, [])
        for connector, advice in {"mysql": "VERIFY_IDENTITY", "postgres": "verify-full"}.items():
            said = self.run_sql(self.sink(connector, UNVERIFIED, "'username' = 'shop', 'password' = 'a token'"))[1]
            self.assertIn(advice, said)
        self.assertNotIn("a token", self.received)
