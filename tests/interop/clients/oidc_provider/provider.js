// An OpenID provider with the client and user of the tutorial for two teams: node provider.js PORT TOKEN_SECONDS CONSOLE_URL
import { generateKeyPairSync } from "node:crypto";
import Provider from "oidc-provider";

const [port, tokenSeconds, consoleUrl] = process.argv.slice(2);
const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" });
const client = {
  grant_types: ["authorization_code", "refresh_token", "urn:ietf:params:oauth:grant-type:device_code"],
  redirect_uris: [`${consoleUrl}/oidc/callback`],
  post_logout_redirect_uris: [`${consoleUrl}/`],
};

const provider = new Provider(`http://localhost:${port}`, {
  clients: [
    { ...client, client_id: "moldau", token_endpoint_auth_method: "none" },
    { ...client, client_id: "console", client_secret: "a secret+with:signs%" },
    { ...client, client_id: "other-audience", token_endpoint_auth_method: "none" },
  ],
  jwks: { keys: [key] },
  pkce: { required: () => true },
  claims: { openid: ["sub"], profile: ["preferred_username"] },
  findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, preferred_username: sub }) }),
  extraTokenClaims: (_, token) => ({ preferred_username: token.accountId, tenant: "red", groups: ["analysts"] }),
  issueRefreshToken: () => true,
  rotateRefreshToken: true,
  ttl: { AccessToken: Number(tokenSeconds) },
  features: {
    deviceFlow: { enabled: true },
    revocation: { enabled: true },
    resourceIndicators: {
      defaultResource: () => "urn:moldau:cluster",
      useGrantedResource: () => true,
      getResourceServerInfo: (_context, _resource, { clientId }) => ({
        scope: "profile",
        audience: clientId === "other-audience" ? "mail" : "kafka",
        accessTokenFormat: "jwt",
      }),
    },
  },
});

// The built-in pages load a font from the internet.
provider.use(async (context, next) => {
  await next();
  if (typeof context.body === "string") context.body = context.body.replace(/@import url\([^)]*\);/g, "");
});
provider.listen(Number(port), "127.0.0.1");
