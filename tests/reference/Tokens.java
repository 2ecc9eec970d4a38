import java.math.BigInteger;
import java.util.Arrays;
import java.util.Base64;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import org.jose4j.json.JsonUtil;
import org.jose4j.jwk.*;
import org.jose4j.jws.JsonWebSignature;
import org.jose4j.jwt.consumer.InvalidJwtException;
import org.jose4j.jwt.consumer.JwtConsumerBuilder;
import org.jose4j.keys.EllipticCurves;
import org.jose4j.keys.resolvers.JwksVerificationKeyResolver;

/**
 * Prints tokens.tsv: a name, the verdict of jose4j with Kafka's settings, a key set and a token.
 *
 * <p>Each run makes new keys: java -cp "$HOME/.cache/milena/kafka/libs/*" Tokens.java > tokens.tsv
 */
public class Tokens {
    private static final Map<String, Object> NONE = Map.of();

    public static void main(String[] arguments) throws Exception {
        var rsa = RsaJwkGenerator.generateJwk(2048);
        var ec = EcJwkGenerator.generateJwk(EllipticCurves.P256);
        var other = EcJwkGenerator.generateJwk(EllipticCurves.P256);
        var large = EcJwkGenerator.generateJwk(EllipticCurves.P521);
        while (large.getECPublicKey().getW().getAffineX().bitLength() >= 520) {
            large = EcJwkGenerator.generateJwk(EllipticCurves.P521);
        }
        for (var algorithm : List.of("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")) {
            key(algorithm, rsa, algorithm, NONE);
        }
        key("ES384", EcJwkGenerator.generateJwk(EllipticCurves.P384), "ES384", NONE);
        key("ES512", large, "ES512", Map.of("alg", "ES512"));
        key("Ed25519", OkpJwkGenerator.generateJwk("Ed25519"), "EdDSA", NONE);
        key("only key names another hash", rsa, "RS512", Map.of("alg", "RS256"));
        row("two keys name other hashes", sign(rsa, "RS512", NONE, NONE), entry(rsa, Map.of("alg", "RS256")), entry(rsa, Map.of("alg", "RS384")));
        key("RSA 1024", RsaJwkGenerator.generateJwk(1024), "RS256", NONE);
        key("leading zeros, padding and line breaks", rsa, "RS256", Map.of("n", mime(rsa.getRsaPublicKey().getModulus()), "e", "AAEAAQ=="));
        key("short coordinate", large, "ES512", Map.of("x", mime(large.getECPublicKey().getW().getAffineX())));
        key("long coordinate", ec, "ES256", Map.of("x", "AAAA" + entry(ec, NONE).get("x")));
        key("algorithm of another curve", ec, "ES384", NONE);
        key("key for verification", ec, "ES256", Map.of("key_ops", List.of("sign", "verify")));
        key("key for encryption", ec, "ES256", Map.of("key_ops", List.of("encrypt")));
        var token = sign(ec, "ES256", NONE, NONE);
        row("selection by curve", token, entry(large, NONE), entry(ec, NONE));
        row("second of two equal candidates", token, entry(other, NONE), entry(ec, NONE));
        row("padded signature", token + "==", entry(ec, NONE));
        for (var name : List.of("x5t", "x5t#S256")) {
            row("selection by " + name, sign(ec, "ES256", Map.of(name, "b"), NONE), entry(other, Map.of(name, "a")), entry(ec, Map.of(name, "b")));
        }
        for (var header : List.of(Map.of("crit", List.of("new")), Map.of("nonce", 1), Map.of("x5t", "a"), Map.of("kid", "a"))) {
            row("header " + header, sign(ec, "ES256", header, NONE), entry(ec, NONE));
        }
        for (var claim : List.of(Map.of("iss", List.of("https://idp")), Map.of("aud", List.of()), Map.of("aud", List.of("kafka", 1)),
                Map.of("nbf", "now"), Map.of("nbf", 0), Map.of("exp", 9000000000.5), Map.of("exp", 2))) {
            row("claim " + claim, sign(ec, "ES256", NONE, claim), entry(ec, NONE));
        }
    }

    private static String mime(BigInteger number) {
        return Base64.getMimeEncoder().encodeToString(number.toByteArray());
    }

    private static Map<String, Object> entry(PublicJsonWebKey key, Map<String, ?> changes) {
        var entry = key.toParams(JsonWebKey.OutputControlLevel.PUBLIC_ONLY);
        entry.putAll(changes);
        return entry;
    }

    private static String sign(PublicJsonWebKey key, String algorithm, Map<String, ?> header, Map<String, ?> changes) throws Exception {
        var claims = new LinkedHashMap<String, Object>(Map.of("sub", "a", "aud", "kafka", "iss", "https://idp", "iat", 1, "exp", 9000000000L));
        claims.putAll(changes);
        var signature = new JsonWebSignature();
        signature.setAlgorithmHeaderValue(algorithm);
        header.forEach(signature.getHeaders()::setObjectHeaderValue);
        signature.setPayload(JsonUtil.toJson(claims));
        signature.setKey(key.getPrivateKey());
        signature.setDoKeyValidation(false);
        return signature.getCompactSerialization();
    }

    private static void key(String name, PublicJsonWebKey key, String algorithm, Map<String, ?> changes) throws Exception {
        row(name, sign(key, algorithm, NONE, NONE), entry(key, changes));
    }

    private static void row(String name, String token, Object... entries) throws Exception {
        var keys = JsonUtil.toJson(Map.of("keys", Arrays.asList(entries)));
        var verdict = "accepted";
        try {
            new JwtConsumerBuilder().setExpectedAudience("kafka").setExpectedIssuer("https://idp").setRequireExpirationTime().setRequireIssuedAt()
                .setVerificationKeyResolver(new JwksVerificationKeyResolver(new JsonWebKeySet(keys).getJsonWebKeys())).build().process(token);
        } catch (InvalidJwtException rejection) {
            verdict = "rejected";
        }
        System.out.println(String.join("\t", name, verdict, keys, token));
    }
}
