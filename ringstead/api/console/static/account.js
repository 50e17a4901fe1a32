// Lets the browser create a passkey before the form "Add passkey" is sent.

import { beforePost, post } from "./console.js";

beforePost.set("/console/account/add-passkey", async (values) => {
  const { options, state } = await post("/console/account/passkey-options", values);
  const publicKey = PublicKeyCredential.parseCreationOptionsFromJSON(options);
  values.set("passkey", JSON.stringify(await navigator.credentials.create({ publicKey })));
  values.set("state", state);
});
