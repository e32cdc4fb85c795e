// Kafka's objects for ACLs, users and delegation tokens, answered from Ottla's responses.
package conformance;

import static java.util.concurrent.CompletableFuture.completedFuture;

import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.ScramMechanism;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.common.message.CreateAclsRequestData;
import org.apache.kafka.common.message.CreateAclsResponseData;
import org.apache.kafka.common.message.DeleteAclsRequestData;
import org.apache.kafka.common.message.DeleteAclsResponseData;
import org.apache.kafka.common.message.DescribeAclsResponseData;
import org.apache.kafka.common.message.DescribeDelegationTokenRequestData;
import org.apache.kafka.common.message.DescribeDelegationTokenResponseData;
import org.apache.kafka.common.message.DescribeUserScramCredentialsRequestData;
import org.apache.kafka.common.message.DescribeUserScramCredentialsResponseData;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.CreateAclsRequest;
import org.apache.kafka.common.requests.DeleteAclsRequest;
import org.apache.kafka.common.requests.DeleteAclsResponse;
import org.apache.kafka.common.requests.DescribeAclsRequest;
import org.apache.kafka.common.requests.DescribeAclsResponse;
import org.apache.kafka.common.requests.DescribeDelegationTokenResponse;
import org.apache.kafka.common.security.authenticator.CredentialCache;
import org.apache.kafka.common.security.scram.ScramCredential;
import org.apache.kafka.common.security.token.delegation.DelegationToken;
import org.apache.kafka.common.security.token.delegation.internals.DelegationTokenCache;
import org.apache.kafka.security.CredentialProvider;
import org.apache.kafka.server.authorizer.AclCreateResult;
import org.apache.kafka.server.authorizer.AclDeleteResult;
import org.apache.kafka.server.authorizer.Authorizer;

public record SecurityViews(Node node) {
    public scala.Option<Plugin<Authorizer>> authorizer() {
        if (!node.config.hasAuthorizer()) return scala.Option.empty();
        var authorizer = Partial.of(Authorizer.class, Map.of(
            "acls", a -> acls((AclBindingFilter) a[0]),
            "createAcls", a -> ((List<?>) a[1]).stream().map(acl -> completedFuture(create((AclBinding) acl))).toList(),
            "deleteAcls", a -> ((List<?>) a[1]).stream().map(acl -> completedFuture(delete((AclBindingFilter) acl))).toList()));
        return scala.Option.apply(Plugin.wrapInstance(authorizer, null, "authorizer"));
    }

    private List<AclBinding> acls(AclBindingFilter filter) {
        DescribeAclsResponseData response = node.broker().probe.ask(new DescribeAclsRequest.Builder(filter).build().data());
        Errors.forCode(response.errorCode()).maybeThrow();
        return DescribeAclsResponse.aclBindings(response.resources());
    }

    private AclCreateResult create(AclBinding acl) {
        CreateAclsResponseData response =
            node.broker().probe.ask(new CreateAclsRequestData().setCreations(List.of(CreateAclsRequest.aclCreation(acl))));
        Errors.forCode(response.results().get(0).errorCode()).maybeThrow();
        return AclCreateResult.SUCCESS;
    }

    private AclDeleteResult delete(AclBindingFilter filter) {
        DeleteAclsResponseData response =
            node.broker().probe.ask(new DeleteAclsRequestData().setFilters(List.of(DeleteAclsRequest.deleteAclsFilter(filter))));
        var result = response.filterResults().get(0);
        Errors.forCode(result.errorCode()).maybeThrow();
        return new AclDeleteResult(result.matchingAcls().stream()
            .map(acl -> new AclDeleteResult.AclBindingDeleteResult(DeleteAclsResponse.aclBinding(acl))).toList());
    }

    public DelegationTokenCache tokens() {
        return Partial.of(DelegationTokenCache.class, Map.of("tokens", a -> {
            DescribeDelegationTokenResponseData response = node.probe.ask(new DescribeDelegationTokenRequestData().setOwners(null));
            return new DescribeDelegationTokenResponse(response).tokens().stream().map(DelegationToken::tokenInfo).toList();
        }));
    }

    /** The tests only wait until a user has a credential, so the credentials have no keys. */
    public CredentialProvider credentials() {
        var provider = new CredentialProvider(List.of(), null);
        var caches = Partial.of(CredentialCache.class, Map.of("cache",
            a -> Partial.of(CredentialCache.Cache.class, Map.of("get", b -> credential((String) a[0], (String) b[0])))));
        try {
            var field = CredentialProvider.class.getField("credentialCache");
            field.setAccessible(true);
            field.set(provider, caches);
        } catch (ReflectiveOperationException e) {
            throw new IllegalStateException(e);
        }
        return provider;
    }

    private ScramCredential credential(String mechanism, String user) {
        DescribeUserScramCredentialsResponseData response = node.probe.ask(new DescribeUserScramCredentialsRequestData());
        return response.results().stream().filter(result -> result.user().equals(user))
            .flatMap(result -> result.credentialInfos().stream())
            .filter(info -> ScramMechanism.fromType(info.mechanism()).mechanismName().equals(mechanism))
            .map(info -> new ScramCredential(null, null, null, info.iterations())).findAny().orElse(null);
    }
}
